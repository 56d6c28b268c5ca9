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
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* What the pods of nodes and backups share. Takes the top context and a service account's name. */}}
{{- define "claviger.pod" -}}
{{- $top := index . 0 -}}
{{- with index . 1 -}}
serviceAccountName: {{ . | quote }}
{{- else -}}
automountServiceAccountToken: false
{{- end }}
enableServiceLinks: false
imagePullSecrets: {{ toJson $top.Values.image.pullSecrets }}
nodeSelector: {{ toJson $top.Values.nodeSelector }}
tolerations: {{ toJson $top.Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  # This group reads the keys, which root owns.
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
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
{{- $release := (index . 0).Release.Name -}}
{{- printf "%s-%d-0.%s-nodes" $release (int (index . 1)) $release -}}
{{- end }}

{{- define "claviger.identity" -}}
spiffe://{{ required "domain is missing" (index . 0).Values.domain }}/claviger/{{ index . 1 }}
{{- end }}
