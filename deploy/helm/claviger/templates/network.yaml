{{- $fullname := include "claviger.fullname" . }}
{{- $ports := include "claviger.callerPorts" . | fromJson -}}
{{- $protocol := .Values.service.appProtocol | default "tcp" -}}
# For programs: the nodes that can answer.
apiVersion: v1
kind: Service
metadata:
  name: {{ $fullname }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type | quote }}
  {{- range $field, $value := pick .Values.service "externalTrafficPolicy" "loadBalancerClass" "loadBalancerIP" "loadBalancerSourceRanges" }}
  {{- if $value }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  selector: {{- include "claviger.nodeSelector" . | nindent 4 }}
  ports:
    {{- range $name, $port := $ports }}
    - { name: {{ $name }}, port: {{ int $port }}, appProtocol: {{ quote $protocol }} }
    {{- end }}
---
# A name for each node. Nodes that are not ready have one too: peers and custodians need it.
apiVersion: v1
kind: Service
metadata:
  name: {{ $fullname }}-nodes
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "claviger.nodeSelector" . | nindent 4 }}
  ports:
    {{- range $name, $port := $ports }}
    - { name: {{ $name }}, port: {{ int $port }}, appProtocol: {{ quote $protocol }} }
    {{- end }}
    - { name: peers, port: 7002, appProtocol: tcp }
{{- with .Values.networkPolicy }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $fullname }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "claviger.nodeSelector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 7002 }]
      from:
        - podSelector:
            matchLabels: {{- include "claviger.nodeSelector" $ | nindent 14 }}
        {{- with .peersFrom }}{{ toYaml . | nindent 8 }}{{ end }}
    - ports:
        {{- range $ports }}
        - port: {{ int . }}
        {{- end }}
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: claviger, app.kubernetes.io/instance: {{ $.Release.Name | quote }} }
        {{- with .callersFrom }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- /* A rule with an empty `from` would let everything in. */}}
    {{- if and $.Values.monitoring.enabled .metricsFrom }}
    - ports: [{ port: 7003 }]
      from: {{ toJson .metricsFrom }}
    {{- end }}
{{- end }}
{{- end }}
