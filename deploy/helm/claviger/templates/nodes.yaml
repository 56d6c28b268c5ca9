{{- $fullname := include "claviger.fullname" . }}
{{- $settings := include "claviger.settings" . | fromJson }}
{{- $preStopSeconds := ternary .Values.preStopSeconds 3 (hasKey .Values "preStopSeconds") | int }}
{{- $drainSeconds := div ($settings.listen.drain_ms | default 0) 1000 }}
{{- $probeDefaults := dict "periodSeconds" 2 "timeoutSeconds" 4 "failureThreshold" 2 "deadlineMs" 1500 }}
{{- $probe := include "claviger.overlay" (list $probeDefaults .Values.readinessProbe) | fromJson }}

{{- /* Retired nodes that still have a StatefulSet. The upgrade stops and unprotects it, and then the hook below deletes it. */}}
{{- $leaving := list }}
{{- range toStrings .Values.retired }}
{{- if not (has . (toStrings $.Values.nodes)) }}
{{- $live := lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" $fullname .) }}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" $live) $.Release.Name }}{{ $leaving = append $leaving . }}{{ end }}
{{- end }}
{{- end }}

{{- /* A StatefulSet for each node: it has its own certificates, and one that lost its volume is replaced under a new number. */}}
{{- range $number := concat (toStrings .Values.nodes) $leaving }}
{{- $leaves := has $number $leaving }}
{{- $name := printf "%s-%d" $fullname (int $number) }}
{{- $joins := has (toString $number) (toStrings $.Values.joining) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $ | nindent 4 }}
  annotations:
    {{- if $leaves }}
    claviger/unprotected: "true"
    {{- else }}
    {{ include "claviger.keep" $ }}
    # Argo CD renders without `lookup`, so checks.yaml cannot always stop outdated values from deleting a node.
    argocd.argoproj.io/sync-options: Prune=false
    {{- end }}
spec:
  replicas: {{ ternary 0 1 $leaves }}
  serviceName: {{ $fullname }}-nodes
  selector:
    matchLabels:
      {{- include "claviger.nodeSelector" $ | nindent 6 }}
      claviger/node: "{{ int $number }}"
  # A node that restarts is sealed. So a change waits until an operator restarts the pod.
  updateStrategy: { type: OnDelete }
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  template:
    metadata:
      {{- $labels := dict "app.kubernetes.io/component" "node" "claviger/node" (toString (int $number)) }}
      {{- if $.Values.witness }}{{ $_ := set $labels "claviger/witness" "true" }}{{ end }}
      {{- $own := dict "podAnnotations" (dict "claviger/settings" (toJson $settings | sha256sum)) }}
      {{- include "claviger.podMetadata" (list $ $own $labels) | nindent 6 }}
    spec:
      {{- include "claviger.pod" (list $ $.Values $fullname) | nindent 6 }}
      {{- with $.Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- if ($settings.hsm).program }}
      # Then process 1 is the sandbox's, which reaps the children of a program that was killed.
      shareProcessNamespace: true
      {{- end }}
      # Requests end, the lead is handed over, keys are wiped.
      terminationGracePeriodSeconds: {{ add 60 $preStopSeconds $drainSeconds }}
      affinity: {{- include "claviger.affinity" $ | fromJson | toYaml | nindent 8 }}
      topologySpreadConstraints:
        {{- range $.Values.topologySpreadConstraints }}
        - {{ include "claviger.overlay" (list (dict "labelSelector" (dict "matchLabels" (include "claviger.nodeSelector" $ | fromYaml))) .) }}
        {{- else }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "claviger.nodeSelector" $ | nindent 14 }}
        {{- end }}
      {{- with $.Values.extraInitContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: clavigerd
          {{- include "claviger.image" $ | nindent 10 }}
          command: [clavigerd]
          args: [run, --config, /etc/claviger/clavigerd.toml{{ if $joins }}, --join, /etc/claviger/ticket{{ end }}]
          env:
            - { name: CLAVIGERD_NODE_ID, value: "{{ int $number }}" }
            # So that the node also starts after a rollback to a ConfigMap that lacks it.
            - { name: CLAVIGERD_PEERS_{{ int $number }}, value: {{ include "claviger.peerAddress" (list $ $number) | quote }} }
            # For `claviger` in this container, which asks as the node itself: the probe, and `kubectl exec`.
            - { name: CLAVIGER_ADDR, value: "127.0.0.1:7001" }
            - { name: CLAVIGER_CA, value: /etc/claviger/callers-ca.pem }
            - { name: CLAVIGER_CERT, value: /etc/claviger/server.pem }
            - { name: CLAVIGER_KEY_FILE, value: /etc/claviger/server.key }
            {{- with $.Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            {{- range $port, $value := include "claviger.callerPorts" $ | fromJson }}
            - { name: {{ $port }}, containerPort: {{ int $value }} }
            {{- end }}
            - { name: peers, containerPort: 7002 }
            {{- if $.Values.monitoring.enabled }}
            - { name: metrics, containerPort: 7003 }
            {{- end }}
          # Ready means that this node can answer. There is no liveness probe: a restart would only seal the node.
          readinessProbe:
            {{- if $.Values.witness }}
            # A witness never serves, and no Service sends it calls.
            tcpSocket: { port: callers }
            {{- else }}
            exec: { command: [claviger, operator, status, --ready, --deadline-ms, "{{ int $probe.deadlineMs }}"] }
            {{- end }}
            periodSeconds: {{ int $probe.periodSeconds }}
            timeoutSeconds: {{ int $probe.timeoutSeconds }}
            failureThreshold: {{ int $probe.failureThreshold }}
          {{- if $preStopSeconds }}
          # The node keeps serving until the Service has dropped it. Not the action `sleep`, which needs Kubernetes 1.30.
          lifecycle:
            preStop: { exec: { command: [sleep, "{{ $preStopSeconds }}"] } }
          {{- end }}
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/claviger }
            - { name: configuration, mountPath: /etc/claviger, readOnly: true }
            {{- with $.Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- with $.Values.extraContainers }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        - name: configuration
          projected:
            defaultMode: 288 # 0440
            sources:
              - configMap: { name: {{ $fullname }} }
              {{- if $.Values.certManager.enabled }}
              {{- range $use, $authority := dict "server" "callers" "peer" "peers" }}
              - secret:
                  name: {{ $name }}-{{ $use }}
                  items:
                    - { key: tls.crt, path: {{ $use }}.pem }
                    - { key: tls.key, path: {{ $use }}.key }
                    - { key: ca.crt, path: {{ $authority }}-ca.pem }
              {{- end }}
              {{- else }}
              - secret: { name: {{ $name }} }
              - secret: { name: {{ $name }}-key, optional: true }
              {{- end }}
              {{- if $joins }}
              - secret: { name: {{ $name }}-ticket }
              {{- end }}
        {{- with $.Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    # The API server adds apiVersion and kind. Without them here, Argo CD reports a difference forever.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources: { requests: { storage: {{ $.Values.storage.size | quote }} } }
{{- end }}
{{- range $leaving }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $fullname }}-{{ . }}
  namespace: {{ $.Release.Namespace | quote }}
  annotations: {{- include "claviger.removal" $ | nindent 4 }}
spec:
  replicas: 0
  selector: { matchLabels: { claviger/retired: "{{ . }}" } }
  template:
    metadata: { labels: { claviger/retired: "{{ . }}" } }
    spec:
      {{- include "claviger.pod" (list $ dict "") | nindent 6 }}
      containers:
        - name: none
          {{- include "claviger.image" $ | nindent 10 }}
{{- end }}
{{- /*
A rollback keeps all nodes, so it must not lower their budget. Each size therefore has a budget of its own. After such a rollback the pods
have two budgets, and Kubernetes refuses every eviction until an upgrade has removed one.
*/}}
{{- $budget := ternary $fullname (printf "%s-of-%d" $fullname (len .Values.nodes)) (eq (len .Values.nodes) 3) }}
{{- range (lookup "policy/v1" "PodDisruptionBudget" .Release.Namespace "").items }}
{{- $isOurs := eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $.Release.Name }}
{{- if and $isOurs (regexMatch (printf "^%s(-of-[0-9]+)?$" $fullname) .metadata.name) (ne .metadata.name $budget) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .metadata.name }}
  namespace: {{ $.Release.Namespace | quote }}
  annotations: {{- include "claviger.removal" $ | nindent 4 }}
spec:
  minAvailable: 0
  selector: { matchLabels: { claviger/retired: none } }
{{- end }}
{{- end }}
---
# A node that is sealed or cut off is not available, so no other one is evicted until it answers again. Not maxUnavailable: that would
# forget a node whose pod is gone.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $budget }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
  annotations: { {{ include "claviger.keep" . }} }
spec:
  minAvailable: {{ sub (len .Values.nodes) 1 }}
  selector:
    matchLabels: {{- include "claviger.nodeSelector" . | nindent 6 }}
