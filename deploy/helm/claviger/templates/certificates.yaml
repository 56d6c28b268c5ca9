{{- /* Takes the top context, the name, the identity's end, and the further fields. */}}
{{- define "claviger.certificate" }}
{{- $top := index . 0 }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ index . 1 }}
  namespace: {{ $top.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $top | nindent 4 }}
  {{- if hasPrefix "node/" (index . 2) }}
  # A kept node needs its renewals. Also, cert-manager may delete a Secret with its Certificate, and a volume is useless without the peer key.
  annotations: { helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: Prune=false }
  {{- end }}
spec:
  secretName: {{ index . 1 }}
  uris: [{{ include "claviger.identity" (list $top (index . 2)) | quote }}]
  duration: {{ $top.Values.certManager.duration | quote }}
  {{- toYaml (index . 3) | nindent 2 }}
{{- end }}

{{- $fullname := include "claviger.fullname" . }}
{{- with .Values.certManager }}
{{- if .enabled }}
{{- if not (and .callersIssuer.name .peersIssuer.name) }}{{ fail "certManager needs callersIssuer.name and peersIssuer.name" }}{{ end }}
{{- if and (eq .callersIssuer.name .peersIssuer.name) (eq (.callersIssuer.kind | default "Issuer") (.peersIssuer.kind | default "Issuer")) }}
{{- fail "certManager.callersIssuer and peersIssuer must be two authorities" }}
{{- end }}
{{- $callerKey := dict "algorithm" "ECDSA" "size" 256 "encoding" "PKCS8" "rotationPolicy" "Always" }}
{{- /* This key is the node's identity: a node does not start with another one. */}}
{{- $peerKey := dict "algorithm" "Ed25519" "encoding" "PKCS8" "rotationPolicy" "Never" }}
{{- /* A node is a client too: of its peers, and of itself in the probe. */}}
{{- $usages := list "digital signature" "server auth" "client auth" }}
{{- $settings := . }}
{{- range $.Values.nodes }}
{{- $names := append $settings.dnsNames "localhost" }}
{{- range $host := list $fullname (print $fullname "-nodes") (include "claviger.host" (list $ .)) }}
{{- $qualified := printf "%s.%s" $host $.Release.Namespace }}
{{- $names = concat $names (list $host $qualified (print $qualified ".svc") (print $qualified ".svc." $settings.clusterDomain)) }}
{{- end }}
{{- $ips := list "127.0.0.1" }}
{{- with get ($.Values.addresses | default dict) (toString (int .)) }}
{{- if regexMatch `^([0-9.]+|\[.*)$` . }}{{ $ips = append $ips (trimAll "[]" .) }}{{ else }}{{ $names = append $names . | uniq }}{{ end }}
{{- end }}
{{- $name := printf "%s-%d" $fullname (int .) }}
{{- $identity := printf "node/%d" (int .) }}
{{- $server := dict "issuerRef" $settings.callersIssuer "privateKey" $callerKey "usages" $usages "dnsNames" $names "ipAddresses" $ips }}
{{- include "claviger.certificate" (list $ (print $name "-server") $identity $server) }}
{{- $peer := dict "issuerRef" $settings.peersIssuer "privateKey" $peerKey "usages" $usages }}
{{- include "claviger.certificate" (list $ (print $name "-peer") $identity $peer) }}
{{- end }}
{{- $client := dict "issuerRef" .callersIssuer "privateKey" $callerKey "usages" (list "digital signature" "client auth") }}
{{- range $service, $own := dict "backup" $.Values.backup "audit" ($.Values.auditFeed | default dict) }}
{{- if $own.enabled }}{{ include "claviger.certificate" (list $ (print $fullname "-" $service) (print "service/" ($own.identity | default $service)) $client) }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
