{{- with .Values.backup }}
{{- if .enabled }}
{{- if not (ternary (empty .to) (contains "://" .to) (not (empty .claimName))) }}
{{- fail "backup.to must be a bucket; or set backup.claimName instead" }}
{{- end }}
{{- $addresses := list }}
{{- range $.Values.nodes }}{{ $addresses = append $addresses (printf "%s:7001" (include "claviger.host" (list $ .))) }}{{ end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-backup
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
          labels:
            {{- include "claviger.labels" $ | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "claviger.pod" (list $ .serviceAccountName) | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "claviger.image" $ | nindent 14 }}
              command: [claviger-backup]
              args: {{ concat (list "once" "--every" (printf "%dmin" (int .everyMinutes))) .args | toJson }}
              env:
                - { name: CLAVIGER_ADDR, value: {{ join "," $addresses | quote }} }
                - { name: CLAVIGER_CA, value: /etc/claviger/ca.crt }
                - { name: CLAVIGER_CERT, value: /etc/claviger/tls.crt }
                - { name: CLAVIGER_KEY_FILE, value: /etc/claviger/tls.key }
                - { name: CLAVIGER_LINEAGE, value: {{ required "backup.lineage is missing: `claviger operator status` shows it" .lineage | quote }} }
                - { name: CLAVIGER_BACKUP_TO, value: {{ .to | default "/backups" | quote }} }
              {{- with .credentialsSecret }}
              envFrom: [{ secretRef: { name: {{ . | quote }} } }]
              {{- end }}
              resources: {{ toJson .resources }}
              volumeMounts:
                - { name: tls, mountPath: /etc/claviger, readOnly: true }
                # A snapshot lies here while it is uploaded.
                - { name: tmp, mountPath: /tmp }
                {{- if .claimName }}
                - { name: backups, mountPath: /backups, subPath: {{ $.Release.Name }} }
                {{- end }}
          volumes:
            - { name: tls, secret: { secretName: {{ $.Release.Name }}-backup, defaultMode: 288 } } # 0440
            - { name: tmp, emptyDir: {} }
            {{- with .claimName }}
            - { name: backups, persistentVolumeClaim: { claimName: {{ . | quote }} } }
            {{- end }}
{{- end }}
{{- end }}
