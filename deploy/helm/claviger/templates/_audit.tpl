{{/*
The default limits of the audit log, as JSON. They delete records, so only a new installation gets them. Upgrades copy them from an
annotation of the ConfigMap.

`.Release.IsInstall` is not enough. It is also true on the volumes of an uninstalled release, and for every sync of Argo CD.
`helm template` and Argo CD cannot see the cluster, so there `lookup` returns an empty map instead of a list.
*/}}
{{- define "claviger.auditDefaults" -}}
{{- $fullname := include "claviger.fullname" . -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace $fullname -}}
{{- $defaults := dig "metadata" "annotations" "claviger/audit-defaults" "{}" $installed | fromJson -}}

{{- if and .Release.IsInstall (not $installed) -}}
{{- $claims := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" -}}
{{- $isNew := not (empty $claims) -}}
{{- range $claims.items -}}
{{- if regexMatch (printf "^data-%s-[0-9]+-0$" $fullname) .metadata.name }}{{ $isNew = false }}{{ end -}}
{{- end -}}
{{- if $isNew -}}
{{- $defaults = dict "keep_bytes" (include "claviger.auditLimit" .Values.storage.size) "keep_days_min" 3 -}}
{{- end -}}
{{- end -}}

{{- /* A limit would also delete records that `keep_days` keeps. */ -}}
{{- $own := (.Values.config).audit | default dict -}}
{{- if or (hasKey $own "keep_days") (hasKey $own "keep_bytes") }}{{ $defaults = dict }}{{ end -}}
{{- range .Values.extraEnv }}{{ if eq .name "CLAVIGERD_AUDIT_KEEP_DAYS" }}{{ $defaults = dict }}{{ end }}{{ end -}}
{{- toJson $defaults -}}
{{- end }}

{{/* 70% of a volume's size, which is a Kubernetes quantity. */}}
{{- define "claviger.auditLimit" -}}
{{- $units := dict "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $unit := regexFind "[kKMGT]i?$" . -}}
{{- $mebibytes := divf (mulf (trimSuffix $unit .) (get $units $unit | default 1) 0.7) 1048576 | int64 -}}
{{- if lt $mebibytes 1 }}{{ fail "storage.size is too small or has an unknown unit: write a size such as 10Gi" }}{{ end -}}
{{- $mebibytes }}MiB
{{- end }}
