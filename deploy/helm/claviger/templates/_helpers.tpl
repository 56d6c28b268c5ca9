{{/*
`helm upgrade --reuse-values` uses the defaults of the installed chart instead of our values.yaml. So every template must also work
when the values that 0.3.0 did not have are absent.
*/}}

{{- define "claviger.fullname" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* Merges a list of maps into JSON. Later maps win, and null removes a key. */}}
{{- define "claviger.overlay" -}}
{{- $result := dict -}}
{{- range . }}{{ range $key, $value := . -}}
{{- if kindIs "invalid" $value }}{{ $_ := unset $result $key }}{{ else }}{{ $_ := set $result $key $value }}{{ end -}}
{{- end }}{{ end -}}
{{- toJson $result -}}
{{- end }}

{{/* `config` as JSON. It may be null, and so may its sections. */}}
{{- define "claviger.config" -}}
{{- include "claviger.overlay" (list .Values.config) -}}
{{- end }}

{{/*
For everything that a running node needs. Neither `helm uninstall` nor `helm rollback` deletes such an object. A rollback reads this
annotation from the live object, so it also holds for a revision of an older chart.
*/}}
{{- define "claviger.keep" -}}
helm.sh/resource-policy: keep
{{- end }}

{{/* Makes an upgrade delete the kept object of the same name: Helm replaces the object with this hook, and then deletes the hook. */}}
{{- define "claviger.removal" -}}
helm.sh/hook: post-install,post-upgrade
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
claviger/unprotected: "true"
{{- end }}

{{/* Selects the pods of all nodes, and no others. */}}
{{- define "claviger.nodeSelector" -}}
app.kubernetes.io/name: claviger
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end }}

{{- define "claviger.labels" -}}
app.kubernetes.io/name: claviger
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end }}

{{- define "claviger.image" -}}
image: {{ printf "%s:%s" (required "image.repository is missing" .Values.image.repository) (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy | quote }}
{{ include "claviger.containerSecurity" . }}
{{- end }}

{{- define "claviger.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* A pod's labels and annotations. Takes the top context, the component's values, and the labels that selectors depend on. */}}
{{- define "claviger.podMetadata" -}}
{{- $top := index . 0 -}}
{{- $own := index . 1 -}}
{{- $release := dict "app.kubernetes.io/name" "claviger" "app.kubernetes.io/instance" $top.Release.Name -}}
labels: {{- include "claviger.overlay" (list $top.Values.podLabels $own.podLabels $release (index . 2)) | fromJson | toYaml | nindent 2 }}
annotations: {{ include "claviger.overlay" (list $top.Values.podAnnotations $own.podAnnotations) }}
{{- end }}

{{/* Empty if the component has no service account. Takes the component's values, and the default name of a created account. */}}
{{- define "claviger.serviceAccountName" -}}
{{- $own := index . 0 -}}
{{- $account := $own.serviceAccount | default dict -}}
{{- $account.name | default $own.serviceAccountName | default (ternary (index . 1) "" (not (empty $account.create))) -}}
{{- end }}

{{/* The fields that all pods share. Takes the top context, the component's values, and the component's name. */}}
{{- define "claviger.pod" -}}
{{- $top := index . 0 -}}
{{- with include "claviger.serviceAccountName" (rest .) -}}
serviceAccountName: {{ . | quote }}
{{- else -}}
automountServiceAccountToken: false
{{- end }}
enableServiceLinks: false
imagePullSecrets: {{ toJson $top.Values.image.pullSecrets }}
nodeSelector: {{ toJson $top.Values.nodeSelector }}
tolerations: {{ toJson $top.Values.tolerations }}
{{- /* These defaults are not in values.yaml, because Helm would then drop a null before we see it. */}}
{{- $restricted := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- $user := dict "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001 }}
{{- $isNull := and (hasKey $top.Values "podSecurityContext") (kindIs "invalid" $top.Values.podSecurityContext) }}
{{- if or $top.Values.openshift $isNull }}{{ $user = dict }}{{ end }}
securityContext: {{- include "claviger.overlay" (list $restricted $user $top.Values.podSecurityContext) | fromJson | toYaml | nindent 2 }}
{{- end }}

{{/* The nodes' affinity as JSON: `affinity`, plus the rule of `oneNodePerHost`. */}}
{{- define "claviger.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- if .Values.oneNodePerHost -}}
{{- $anti := $affinity.podAntiAffinity | default dict -}}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $selector := dict "matchLabels" (include "claviger.nodeSelector" . | fromYaml) -}}
{{- $rules := append (get $anti $required | default list) (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector) -}}
{{- $_ := set $affinity "podAntiAffinity" (set $anti $required $rules) -}}
{{- end -}}
{{- toJson $affinity -}}
{{- end }}

{{/* The variables with which the chart's own clients reach every node. The nodes of this release come first. */}}
{{- define "claviger.clientEnv" -}}
{{- $addresses := list -}}
{{- range .Values.nodes }}{{ $addresses = append $addresses (printf "%s:7001" (include "claviger.host" (list $ .))) }}{{ end -}}
{{- range $number, $host := .Values.addresses -}}
{{- if not (has $number (concat (toStrings $.Values.nodes) (toStrings $.Values.retired))) -}}
{{- $addresses = append $addresses (printf "%s:7001" $host) -}}
{{- end -}}
{{- end -}}
- { name: CLAVIGER_ADDR, value: {{ join "," $addresses | quote }} }
- { name: CLAVIGER_CA, value: /etc/claviger/ca.crt }
- { name: CLAVIGER_CERT, value: /etc/claviger/tls.crt }
- { name: CLAVIGER_KEY_FILE, value: /etc/claviger/tls.key }
{{- end }}

{{/* The ports for callers that are on, as JSON from name to number. */}}
{{- define "claviger.callerPorts" -}}
{{- $ports := dict "callers" 7001 -}}
{{- range $name, $port := .Values.ports }}{{ if $port }}{{ $_ := set $ports (kebabcase $name) (int $port) }}{{ end }}{{ end -}}
{{- if ne (len (uniq (values $ports))) (len $ports) }}{{ fail "two of `ports` are the same" }}{{ end -}}
{{- toJson $ports -}}
{{- end }}

{{/* A node's own name, which also resolves while it is not ready. Takes the top context and its number. */}}
{{- define "claviger.host" -}}
{{- $fullname := include "claviger.fullname" (index . 0) -}}
{{- printf "%s-%d-0.%s-nodes" $fullname (int (index . 1)) $fullname -}}
{{- end }}

{{/*
Where other nodes reach a node. Takes the top context and its number. The default has the namespace, so that a node that restores a
backup in another namespace notices if this node still runs.
*/}}
{{- define "claviger.peerAddress" -}}
{{- $top := index . 0 -}}
{{- $number := toString (int (index . 1)) -}}
{{- $own := printf "%s.%s.svc" (include "claviger.host" .) $top.Release.Namespace -}}
{{- $host := get ($top.Values.addresses | default dict) $number | default $own -}}
{{- dig "peers" $number "" (include "claviger.config" $top | fromJson) | default (printf "%s:7002" $host) -}}
{{- end }}

{{/* "true" if this Kubernetes can enforce `deletionProtection`, and it is on. */}}
{{- define "claviger.isProtected" -}}
{{- if and .Values.deletionProtection (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}true{{ end -}}
{{- end }}

{{/* "true" if the daily `claviger doctor` runs. It uses the backup's identity. */}}
{{- define "claviger.hasDoctor" -}}
{{- if and .Values.backup.enabled (ne (toString (.Values.doctor).enabled) "false") }}true{{ end -}}
{{- end }}

{{- define "claviger.identity" -}}
spiffe://{{ required "domain is missing" (index . 0).Values.domain }}/claviger/{{ index . 1 }}
{{- end }}
