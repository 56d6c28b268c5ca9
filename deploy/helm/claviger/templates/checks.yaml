{{- /* Refuses values that would delete or misname a node. This file renders nothing. */}}
{{- $fullname := include "claviger.fullname" . }}
{{- /* Pod names, and a label that Kubernetes derives from them, are limited to 63 characters. */}}
{{- if gt (len $fullname) 40 }}{{ fail "the name of the release must have 40 characters at most: shorten it, or set a shorter fullnameOverride" }}{{ end }}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail "enabled: false works only through a parent chart: add `condition: claviger.enabled` to its dependency" }}
{{- end }}

{{- $config := include "claviger.config" . | fromJson }}
{{- if hasKey ($config.node | default dict) "data_dir" }}{{ fail "config.node.data_dir would move the keys off the volume" }}{{ end }}
{{- if and ($config.node).witness (not .Values.witness) }}{{ fail "set the value `witness` instead of config.node.witness" }}{{ end }}
{{- if and .Values.witness $config.hsm }}{{ fail "a witness never opens: remove config.hsm" }}{{ end }}

{{- $nodes := toStrings .Values.nodes }}
{{- $listed := concat $nodes (toStrings .Values.retired) }}
{{- range toStrings .Values.joining }}
{{- if not (has . $nodes) }}{{ fail (printf "node %s is in `joining`, and not in `nodes`" .) }}{{ end }}
{{- end }}

{{- $seesNodes := false }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := .spec.selector.matchLabels | default dict }}
{{- $number := get $labels "claviger/node" }}
{{- if and $number (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- $seesNodes = true }}
{{- if not (has $number $listed) }}
{{- fail (printf "node %s exists, and is not in `nodes`: add it there; once it has left the cluster, list it in `retired`" $number) }}
{{- end }}
{{- if ne .metadata.name (printf "%s-%s" $fullname $number) }}
{{- fail (printf "node %s runs as %s, and would get an empty volume under a new name: undo the change of fullnameOverride" $number .metadata.name) }}
{{- end }}
{{- $isWitness := hasKey (.spec.template.metadata.labels | default dict) "claviger/witness" }}
{{- if and (has $number $nodes) (ne $isWitness (not (empty $.Values.witness))) }}
{{- fail (printf "node %s exists, and a node can neither become a witness nor stop being one: undo the change of `witness`" $number) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Without `lookup`, a gap that leaves an even number of nodes suggests a forgotten node. [1, 3, 4] is normal after a replacement. */}}
{{- if and (not $seesNodes) (not .Values.joining) (eq (mod (len $nodes) 2) 0) }}
{{- $lowest := first $nodes }}
{{- $highest := first $nodes }}
{{- range $nodes }}{{ $lowest = min $lowest . }}{{ $highest = max $highest . }}{{ end }}
{{- range toStrings (untilStep (int $lowest) (int $highest) 1) }}
{{- if not (or (has . $listed) (hasKey ($config.peers | default dict) .) (hasKey ($.Values.addresses | default dict) .)) }}
{{- fail (printf "node %s is missing from `nodes`: add it there; if it has left the cluster or never existed, list it in `retired`" .) }}
{{- end }}
{{- end }}
{{- end }}
