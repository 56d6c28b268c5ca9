{{/* The nodes' settings as JSON, by section. Under `peers` it has only `config.peers`, because running nodes learn of new members. */}}
{{- define "claviger.settings" -}}
{{- $founders := list -}}
{{- range .Values.founders }}{{ $founders = append $founders (include "claviger.identity" (list $ (print "operator/" .))) }}{{ end -}}
{{- /* The data folder is inside the volume, whose top folder is root's. */ -}}
{{- $config := dict
  "node" (dict "data_dir" "/var/lib/claviger/node" "cluster" (required "cluster is missing" .Values.cluster) "region" .Values.region)
  "listen" (dict "clients" "0.0.0.0:7001" "peers" "0.0.0.0:7002")
  "tls.clients" (dict "ca" "callers-ca.pem" "cert" "server.pem" "key" "server.key")
  "tls.peers" (dict "ca" "peers-ca.pem" "cert" "peer.pem" "key" "peer.key")
  "founders" (dict "administrators" $founders)
  "log" (dict "format" "json")
-}}
{{- with .Values.location }}{{ $_ := set $config.node "location" . }}{{ end -}}
{{- if .Values.witness }}{{ $_ := set $config.node "witness" true }}{{ end -}}
{{- if .Values.monitoring.enabled -}}
{{- $_ := merge $config (dict "listen" (dict "metrics" "0.0.0.0:7003" "metrics_on_network" true)) -}}
{{- end -}}

{{- $settings := dict "kmip" "kmip.listen" "transit" "transit.listen" "tokenTransit" "tokens.transit" "tokenGrpc" "tokens.grpc" "tokenAws" "tokens.aws" -}}
{{- range $name, $port := .Values.ports -}}
{{- $setting := splitList "." (get $settings $name) -}}
{{- if $port }}{{ $_ := merge $config (dict (first $setting) (dict (last $setting) (printf "0.0.0.0:%d" (int $port)))) }}{{ end -}}
{{- end -}}

{{- with include "claviger.auditDefaults" . | fromJson }}{{ $_ := set $config "audit" . }}{{ end -}}
{{- mergeOverwrite $config (include "claviger.config" . | fromJson) | toJson -}}
{{- end }}
