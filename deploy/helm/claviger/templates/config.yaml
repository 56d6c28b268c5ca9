{{- $fullname := include "claviger.fullname" . }}
{{- /* With the namespace, so that a node that restores a backup in another namespace notices if these nodes still run. */}}
{{- $peers := dict }}
{{- range .Values.nodes }}
{{- $_ := set $peers (toString (int .)) (printf "%s.%s.svc:7002" (include "claviger.host" (list $ .)) $.Release.Namespace) }}
{{- end }}
{{- $founders := list }}
{{- range .Values.founders }}{{ $founders = append $founders (include "claviger.identity" (list $ (print "operator/" .))) }}{{ end }}
{{- /* The data folder is inside the volume, whose top folder is root's. */}}
{{- $config := dict
  "node" (dict "data_dir" "/var/lib/claviger/node" "cluster" (required "cluster is missing" .Values.cluster) "region" .Values.region)
  "listen" (dict "clients" "0.0.0.0:7001" "peers" "0.0.0.0:7002")
  "tls.clients" (dict "ca" "callers-ca.pem" "cert" "server.pem" "key" "server.key")
  "tls.peers" (dict "ca" "peers-ca.pem" "cert" "peer.pem" "key" "peer.key")
  "peers" $peers
  "founders" (dict "administrators" $founders)
  "log" (dict "format" "json")
}}
{{- if .Values.monitoring.enabled }}
{{- $_ := merge $config (dict "listen" (dict "metrics" "0.0.0.0:7003" "metrics_on_network" true)) }}
{{- end }}
{{- $settings := dict "kmip" "kmip.listen" "transit" "transit.listen" "tokenTransit" "tokens.transit" "tokenGrpc" "tokens.grpc" "tokenAws" "tokens.aws" }}
{{- range $name, $port := .Values.ports }}
{{- $setting := splitList "." (get $settings $name) }}
{{- if $port }}{{ $_ := merge $config (dict (first $setting) (dict (last $setting) (printf "0.0.0.0:%d" (int $port)))) }}{{ end }}
{{- end }}
{{- if hasKey (get .Values.config "node" | default dict) "data_dir" }}{{ fail "config.node.data_dir would move the keys off the volume" }}{{ end }}
{{- $auditDefaults := include "claviger.auditDefaults" . }}
{{- with fromJson $auditDefaults }}{{ $_ := set $config "audit" . }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $fullname }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
  annotations: { claviger/audit-defaults: {{ quote $auditDefaults }} }
data:
  {{- /* Not toToml, which writes 90 as 90.0. Texts, numbers and lists of JSON are valid TOML. */}}
  clavigerd.toml: |
    {{- range $section, $values := mergeOverwrite $config (deepCopy .Values.config) }}
    [{{ $section }}]
    {{- range $key, $value := $values }}
    {{- if not (kindIs "invalid" $value) }}
    {{ toJson $key }} = {{ toJson $value }}
    {{- end }}
    {{- end }}
    {{- end }}
