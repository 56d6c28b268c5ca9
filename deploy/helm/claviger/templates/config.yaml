{{- /* The names of pods, and a label that Kubernetes derives from them, have 63 characters at most. */}}
{{- if gt (len .Release.Name) 40 }}{{ fail "the name of the release must have 40 characters at most" }}{{ end }}
{{- $peers := dict }}
{{- range .Values.nodes }}{{ $_ := set $peers (toString (int .)) (printf "%s:7002" (include "claviger.host" (list $ .))) }}{{ end }}
{{- range .Values.joining }}
{{- if not (hasKey $peers (toString (int .))) }}{{ fail (printf "node %d is in `joining`, and not in `nodes`" (int .)) }}{{ end }}
{{- end }}
{{- /* Outdated values must not delete a node that runs. */}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := .spec.selector.matchLabels | default dict }}
{{- $number := get $labels "claviger/node" }}
{{- if and $number (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (not (hasKey $peers $number)) (not (has $number (toStrings $.Values.retired))) }}
{{- fail (printf "node %s exists, and is not in `nodes`: add it there; once it has left the cluster, list it in `retired`" $number) }}
{{- end }}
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
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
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
