{{- $fullname := include "claviger.fullname" . }}
{{- $ports := include "claviger.callerPorts" . | fromJson -}}
{{- $protocol := .Values.service.appProtocol | default "tcp" -}}
{{- $keep := include "claviger.keep" . | fromYaml -}}
{{- if not .Values.witness }}
# For programs: the nodes that can answer.
apiVersion: v1
kind: Service
metadata:
  name: {{ $fullname }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
  annotations: {{ merge (dict) $keep (.Values.service.annotations | default dict) | toJson }}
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
{{- end }}
---
# A name for each node. Nodes that are not ready have one too: peers and custodians need it.
apiVersion: v1
kind: Service
metadata:
  name: {{ $fullname }}-nodes
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
  annotations: {{ toJson $keep }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "claviger.nodeSelector" . | nindent 4 }}
  ports:
    {{- range $name, $port := $ports }}
    - { name: {{ $name }}, port: {{ int $port }}, appProtocol: {{ quote $protocol }} }
    {{- end }}
    - { name: peers, port: 7002, appProtocol: tcp }
{{- range $number, $service := .Values.nodeServices }}
{{- if has $number (toStrings $.Values.nodes) }}
---
# For the nodes, custodians and programs of other Kubernetes clusters.
apiVersion: v1
kind: Service
metadata:
  name: {{ $fullname }}-{{ $number }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $ | nindent 4 }}
  annotations: {{ merge (dict) $keep ($service.annotations | default dict) | toJson }}
spec:
  {{- /* Local keeps the caller's address for the NetworkPolicy, and the load balancer's health checks away from port 7002. */}}
  {{- $defaults := ternary dict (dict "type" "LoadBalancer" "externalTrafficPolicy" "Local") (eq ($service.type | default "") "ClusterIP") }}
  {{- include "claviger.overlay" (list $defaults (omit $service "annotations")) | fromJson | toYaml | nindent 2 }}
  publishNotReadyAddresses: true
  selector:
    {{- include "claviger.nodeSelector" $ | nindent 4 }}
    claviger/node: {{ quote $number }}
  ports:
    - { name: callers, port: 7001, appProtocol: {{ quote $protocol }} }
    - { name: peers, port: 7002, appProtocol: tcp }
{{- end }}
{{- end }}
{{- with .Values.networkPolicy }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $fullname }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $ | nindent 4 }}
  annotations: {{ toJson $keep }}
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
{{- else if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" (lookup "networking.k8s.io/v1" "NetworkPolicy" $.Release.Namespace $fullname)) $.Release.Name }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $fullname }}
  namespace: {{ $.Release.Namespace | quote }}
  annotations: {{- include "claviger.removal" $ | nindent 4 }}
spec:
  podSelector: { matchLabels: { claviger/retired: none } }
{{- end }}
{{- end }}
