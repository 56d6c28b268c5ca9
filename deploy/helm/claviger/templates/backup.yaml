{{- $fullname := include "claviger.fullname" . }}
{{- with .Values.backup }}
{{- if .enabled }}
{{- if not (ternary (empty .to) (contains "://" .to) (not (empty .claimName))) }}
{{- fail "backup.to must be a bucket; or set backup.claimName instead" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $fullname }}-backup
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $ | nindent 4 }}
spec:
  schedule: {{ .schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A run that hangs must not block later ones for ever.
      activeDeadlineSeconds: {{ max 3600 (mul .everyMinutes 60) }}
      template:
        metadata:
          {{- $labels := dict "app.kubernetes.io/component" "backup" "app.kubernetes.io/version" $.Chart.AppVersion }}
          {{- include "claviger.podMetadata" (list $ . $labels) | nindent 10 }}
        spec:
          {{- include "claviger.pod" (list $ . (print $fullname "-backup")) | nindent 10 }}
          {{- with ($.Values.affinity).nodeAffinity }}
          affinity: { nodeAffinity: {{ toJson . }} }
          {{- end }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "claviger.image" $ | nindent 14 }}
              command: [claviger-backup]
              args: {{ concat (list "once" "--every" (printf "%dmin" (int .everyMinutes))) .args | toJson }}
              env:
                {{- include "claviger.clientEnv" $ | nindent 16 }}
                - { name: CLAVIGER_LINEAGE, value: {{ required "backup.lineage is missing: `claviger operator status` shows it" .lineage | quote }} }
                - { name: CLAVIGER_BACKUP_TO, value: {{ .to | default "/backups" | quote }} }
                {{- with .extraEnv }}{{ toYaml . | nindent 16 }}{{ end }}
              {{- with .credentialsSecret }}
              envFrom: [{ secretRef: { name: {{ . | quote }} } }]
              {{- end }}
              resources: {{ toJson .resources }}
              volumeMounts:
                - { name: tls, mountPath: /etc/claviger, readOnly: true }
                # A snapshot lies here while it is uploaded.
                - { name: tmp, mountPath: /tmp }
                {{- if .claimName }}
                - { name: backups, mountPath: /backups, subPath: {{ $fullname }} }
                {{- end }}
                {{- with .extraVolumeMounts }}{{ toYaml . | nindent 16 }}{{ end }}
          volumes:
            - { name: tls, secret: { secretName: {{ $fullname }}-backup, defaultMode: 288 } } # 0440
            - { name: tmp, emptyDir: {} }
            {{- with .extraVolumes }}{{ toYaml . | nindent 12 }}{{ end }}
            {{- with .claimName }}
            - { name: backups, persistentVolumeClaim: { claimName: {{ . | quote }} } }
            {{- end }}
{{- end }}
{{- end }}
