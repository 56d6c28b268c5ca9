{{- $fullname := include "claviger.fullname" . }}
{{- with .Values.monitoring }}
{{- if .enabled }}
{{- $labels := merge (dict) .labels (include "claviger.labels" $ | fromYaml) }}
# Not a ServiceMonitor: sealed nodes are not ready, and matter most.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $fullname }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{- include "claviger.nodeSelector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .interval | quote }}
      # The labels that the rules need. `instance` stays the same when a pod gets another address.
      relabelings:
        - { targetLabel: job, replacement: claviger }
        - { targetLabel: cluster, replacement: {{ $.Values.cluster | quote }} }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- if and $.Values.backup.enabled $.Values.backup.metricsImage }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $fullname }}-backup
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: { app.kubernetes.io/instance: {{ $.Release.Name | quote }}, claviger/backup: on-change }
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .interval | quote }}
      relabelings:
        - { targetLabel: job, replacement: claviger-backup }
        - { targetLabel: cluster, replacement: {{ $.Values.cluster | quote }} }
      # This pod makes no scheduled backups. With their interval, ClavigerBackupOld would fire whenever no key changes.
      metricRelabelings:
        - { action: drop, sourceLabels: [__name__], regex: claviger_backup_interval_seconds }
{{- end }}
{{- $groups := list }}
{{- if .rules }}
{{- /* The scheduled backups have no metrics of their own, so the alert for their absence is left out. */}}
{{- range ($.Files.Get "files/claviger.rules.yml" | fromYaml).groups }}
{{- $rules := list }}
{{- range .rules }}
{{- if not (and $.Values.backup.enabled (eq (.alert | default "") "ClavigerBackupsMissing")) }}{{ $rules = append $rules . }}{{ end }}
{{- end }}
{{- $groups = append $groups (set . "rules" $rules) }}
{{- end }}
{{- end }}
{{- if $.Values.backup.enabled }}
{{- $job := printf `{namespace="%s",cronjob="%s-backup"}` $.Release.Namespace $fullname }}
{{- $last := printf "max by (namespace, cronjob) (kube_cronjob_status_last_successful_time%s or kube_cronjob_created%s)" $job $job }}
{{- $groups = append $groups (dict "name" "claviger-backup-job" "rules" (list (dict
  "alert" "ClavigerBackupJobFails"
  "expr" (printf "time() - %s > %d or absent(kube_cronjob_created%s)" $last (mul $.Values.backup.everyMinutes 180) $job)
  "for" "10m"
  "labels" (dict "severity" "warning")
  "annotations" (dict
    "summary" "Three backups of Claviger are missing"
    "description" "The logs of the CronJob's pods say why. This alert also fires if kube-state-metrics does not report the CronJob."
  )
))) }}
{{- end }}
{{- if include "claviger.hasDoctor" $ }}
{{- $job := printf `{namespace="%s",cronjob="%s-doctor"}` $.Release.Namespace $fullname }}
{{- $started := printf "max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time%s)" $job }}
{{- $passed := printf "max by (namespace, cronjob) (kube_cronjob_status_last_successful_time%s)" $job }}
{{- $groups = append $groups (dict "name" "claviger-doctor-job" "rules" (list (dict
  "alert" "ClavigerDoctorJobFails"
  "expr" (printf "%s unless %s >= %s" $started $passed $started)
  "for" "1h"
  "labels" (dict "severity" "warning")
  "annotations" (dict
    "summary" "The daily check of Claviger found a problem, or could not run"
    "description" "The log of the CronJob's last pod lists each problem, and how to fix it."
  )
))) }}
{{- end }}
{{- with $groups }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $fullname }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{ toJson $labels }}
spec:
  groups: {{- toYaml . | nindent 4 }}
{{- end }}
{{- if .dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $fullname }}-dashboard
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{ merge (dict) .dashboardLabels $labels | toJson }}
data:
  claviger.json: {{ $.Files.Get "files/claviger.json" | toJson }}
{{- end }}
{{- end }}
{{- end }}
