{{- /* Separate accounts, so that the backup pod cannot use the cloud identity that opens nodes. */}}
{{- $fullname := include "claviger.fullname" . }}
{{- range $name, $own := dict $fullname .Values (print $fullname "-backup") .Values.backup }}
{{- $account := $own.serviceAccount | default dict }}
{{- if and $account.name $own.serviceAccountName (ne $account.name $own.serviceAccountName) }}
{{- fail (printf "serviceAccount.name is %s, but serviceAccountName is %s: set only one" $account.name $own.serviceAccountName) }}
{{- end }}
{{- if $account.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "claviger.serviceAccountName" (list $own $name) | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "claviger.labels" $ | nindent 4 }}
  {{- $keep := ternary (include "claviger.keep" $ | fromYaml) dict (eq $name $fullname) }}
  annotations: {{ merge $keep ($account.annotations | default dict) | toJson }}
{{- else if $account.annotations }}
{{- fail "serviceAccount.annotations needs serviceAccount.create: true; the chart does not change an existing account" }}
{{- end }}
{{- end }}
