{{- $config := include "claviger.settings" . | fromJson }}
{{- $peers := $config.peers | default dict }}
{{- range concat (toStrings .Values.nodes) (keys (.Values.addresses | default dict)) }}
{{- if or (has . (toStrings $.Values.nodes)) (not (has . (toStrings $.Values.retired))) }}
{{- $_ := set $peers . (include "claviger.peerAddress" (list $ .)) }}
{{- end }}
{{- end }}
{{- $_ := set $config "peers" $peers }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "claviger.fullname" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
  annotations:
    {{ include "claviger.keep" . }}
    # For the next upgrade.
    claviger/audit-defaults: {{ include "claviger.auditDefaults" . | quote }}
data:
  {{- /* Not toToml, which writes 90 as 90.0. Texts, numbers and lists of JSON are valid TOML. */}}
  clavigerd.toml: |
    {{- range $section, $values := $config }}
    [{{ $section }}]
    {{- range $key, $value := $values }}
    {{- if not (kindIs "invalid" $value) }}
    {{ toJson $key }} = {{ toJson $value }}
    {{- end }}
    {{- end }}
    {{- end }}
