{{- /* Copies the audit records of all nodes to files that a log collector in the same pod forwards. */}}
{{- $name := print (include "claviger.fullname" .) "-audit" }}
{{- with .Values.auditFeed }}
{{- if .enabled }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $ | nindent 4 }}
  # The collector may not have forwarded all records yet.
  annotations: { helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: Prune=false }
spec:
  accessModes: [ReadWriteOnce]
  {{- with $.Values.storage.className }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources: { requests: { storage: {{ .size | default "10Gi" | quote }} } }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $ | nindent 4 }}
spec:
  replicas: 1
  # Only one feed can use the cursor file.
  strategy: { type: Recreate }
  selector:
    matchLabels:
      app.kubernetes.io/name: claviger
      app.kubernetes.io/instance: {{ $.Release.Name | quote }}
      app.kubernetes.io/component: audit
  template:
    metadata:
      {{- include "claviger.podMetadata" (list $ . (dict "app.kubernetes.io/component" "audit")) | nindent 6 }}
    spec:
      {{- include "claviger.pod" (list $ . $name) | nindent 6 }}
      {{- with ($.Values.affinity).nodeAffinity }}
      affinity: { nodeAffinity: {{ toJson . }} }
      {{- end }}
      containers:
        - name: feed
          {{- include "claviger.image" $ | nindent 10 }}
          # The image has no logrotate, so the feed starts a new file every 24 hours. `timeout` then exits 124.
          command: [sh, -ec]
          args:
            - |
              cd /var/log/claviger-audit
              trap 'kill $!; wait; exit 0' TERM
              while true; do
                find . -maxdepth 1 -name 'audit.jsonl.*' -mtime +{{ int (.keepDays | default 14) }} -delete
                timeout --foreground 24h claviger audit tail --follow --cursor cursor --out "audit.jsonl.$(date -u +%F)" &
                wait $! || [ $? = 124 ]
              done
          env: {{- include "claviger.clientEnv" $ | nindent 12 }}
          resources: {{ toJson (.resources | default dict) }}
          volumeMounts:
            - { name: tls, mountPath: /etc/claviger, readOnly: true }
            - { name: audit, mountPath: /var/log/claviger-audit }
        {{- with .extraContainers }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        - { name: tls, secret: { secretName: {{ $name }}, defaultMode: 288 } } # 0440
        - { name: audit, persistentVolumeClaim: { claimName: {{ $name }} } }
        {{- with .extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
{{- end }}
