{{- /* The containers and volumes of both backup pods. Takes the top context, and `once` or `run`. */}}
{{- define "claviger.backupContainers" -}}
{{- $top := index . 0 -}}
{{- $verb := index . 1 -}}
{{- $fullname := include "claviger.fullname" $top -}}
{{- with $top.Values.backup -}}
containers:
  - name: backup
    {{- include "claviger.image" $top | nindent 4 }}
    command: [claviger-backup]
    {{- $args := concat (list $verb "--every" (printf "%dmin" (int .everyMinutes))) .args }}
    {{- if and (eq $verb "run") (not (contains "--metrics" (toJson $args))) }}
    {{- $args = concat $args (list "--metrics" "/metrics/claviger.prom") }}
    {{- end }}
    args: {{ toJson $args }}
    env:
      {{- include "claviger.clientEnv" $top | nindent 6 }}
      - { name: CLAVIGER_LINEAGE, value: {{ required "backup.lineage is missing: `claviger operator status` shows it" .lineage | quote }} }
      - { name: CLAVIGER_BACKUP_TO, value: {{ .to | default "/backups" | quote }} }
      {{- if eq $verb "run" }}
      {{- /* Not an option, so that the pod also starts with the image of 0.4.0. */}}
      - { name: CLAVIGER_BACKUP_CHANGES_ONLY, value: "true" }
      {{- end }}
      {{- with .extraEnv }}{{ toYaml . | nindent 6 }}{{ end }}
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
      {{- if eq $verb "run" }}
      - { name: claviger-metrics, mountPath: /metrics }
      {{- end }}
      {{- with .extraVolumeMounts }}{{ toYaml . | nindent 6 }}{{ end }}
  {{- if and (eq $verb "run") $top.Values.monitoring.enabled .metricsImage }}
  # claviger-backup only writes a file.
  - name: metrics
    image: {{ quote .metricsImage }}
    args: [--collector.disable-defaults, --collector.textfile, --collector.textfile.directory=/metrics, --web.disable-exporter-metrics, "--web.listen-address=:7003"]
    {{- include "claviger.containerSecurity" $top | nindent 4 }}
    ports: [{ name: metrics, containerPort: 7003 }]
    resources: { requests: { cpu: 10m, memory: 32Mi }, limits: { memory: 64Mi } }
    volumeMounts: [{ name: claviger-metrics, mountPath: /metrics, readOnly: true }]
  {{- end }}
volumes:
  - { name: tls, secret: { secretName: {{ $fullname }}-backup, defaultMode: 288 } } # 0440
  - { name: tmp, emptyDir: {} }
  {{- if eq $verb "run" }}
  - { name: claviger-metrics, emptyDir: {} }
  {{- end }}
  {{- with .extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
  {{- with .claimName }}
  - { name: backups, persistentVolumeClaim: { claimName: {{ . | quote }} } }
  {{- end }}
{{- end }}
{{- end }}

{{- $fullname := include "claviger.fullname" . }}
{{- with .Values.backup }}
{{- if .enabled }}
{{- if not (ternary (empty .to) (contains "://" .to) (not (empty .claimName))) }}
{{- fail "backup.to must be a bucket; or set backup.claimName instead" }}
{{- end }}
{{- $onChange := ne (toString .onChange) "false" }}
{{- if and $onChange .claimName }}
{{- /* The Deployment would keep such a claim to itself, and stop the scheduled backups. */}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace .claimName }}
{{- $onChange = not (has "ReadWriteOncePod" (dig "spec" "accessModes" list $claim)) }}
{{- end }}
{{- /* Both pods have the component `backup`, which the network policies of users may select. */}}
{{- $watcher := dict "app.kubernetes.io/name" "claviger" "app.kubernetes.io/instance" $.Release.Name "app.kubernetes.io/component" "backup" "claviger/backup" "on-change" }}
{{- $affinity := pick ($.Values.affinity | default dict) "nodeAffinity" }}
{{- if and $onChange .claimName }}
{{- /* Most volumes attach to one host at a time. The first backup pod matches this rule itself, so it can start anywhere. */}}
{{- $sameHost := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (omit $watcher "claviger/backup")) }}
{{- $_ := set $affinity "podAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $sameHost)) }}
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
          {{- with $affinity }}
          affinity: {{ toJson . }}
          {{- end }}
          restartPolicy: Never
          {{- include "claviger.backupContainers" (list $ "once") | nindent 10 }}
{{- if $onChange }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $fullname }}-backup-on-change
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $ | nindent 4 }}
spec:
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels: {{ toJson $watcher }}
  template:
    metadata:
      {{- include "claviger.podMetadata" (list $ . $watcher) | nindent 6 }}
    spec:
      {{- include "claviger.pod" (list $ . (print $fullname "-backup")) | nindent 6 }}
      {{- with $affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- include "claviger.backupContainers" (list $ "run") | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
