{{- /* The Job fails if `claviger doctor` finds something unsafe, and its log says what. */}}
{{- if include "claviger.hasDoctor" . }}
{{- $fullname := include "claviger.fullname" . }}
{{- $doctor := .Values.doctor | default dict }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $fullname }}-doctor
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
spec:
  schedule: {{ $doctor.schedule | default "43 7 * * *" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A second run would find the same, and notify again.
      backoffLimit: 0
      activeDeadlineSeconds: 3600
      template:
        metadata:
          {{- include "claviger.podMetadata" (list . .Values.backup (dict "app.kubernetes.io/component" "doctor")) | nindent 10 }}
        spec:
          {{- include "claviger.pod" (list . dict "") | nindent 10 }}
          {{- with (.Values.affinity).nodeAffinity }}
          affinity: { nodeAffinity: {{ toJson . }} }
          {{- end }}
          restartPolicy: Never
          containers:
            - name: doctor
              {{- include "claviger.image" . | nindent 14 }}
              command: [claviger, doctor]
              args: {{ $doctor.args | default list | toJson }}
              env:
                {{- include "claviger.clientEnv" . | nindent 16 }}
                - { name: HOME, value: /tmp }
              resources: {{ toJson .Values.backup.resources }}
              volumeMounts:
                - { name: tls, mountPath: /etc/claviger, readOnly: true }
                - { name: tmp, mountPath: /tmp }
          volumes:
            - { name: tls, secret: { secretName: {{ $fullname }}-backup, defaultMode: 288 } } # 0440
            - { name: tmp, emptyDir: {} }
{{- end }}
