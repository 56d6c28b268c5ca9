{{- /*
Refuses the commands that would stop or delete a node without asking the PodDisruptionBudget. Evictions never come here.

It refuses even a single ready pod. Unlike an eviction, a deletion reserves nothing in the budget, so several could pass together.
*/}}
{{- if include "claviger.isProtected" . }}
{{- $fullname := include "claviger.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $retired := list }}
{{- range toStrings .Values.retired }}
{{- if not (has . (toStrings $.Values.nodes)) }}{{ $retired = append $retired (printf "data-%s-%s-0" $fullname .) }}{{ end }}
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $fullname }}.{{ $namespace }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote $namespace }} }
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [namespaces, persistentvolumeclaims, pods, services] }
      - { apiGroups: [apps], apiVersions: [v1], operations: [DELETE, UPDATE], resources: [statefulsets, statefulsets/scale] }
  matchConditions:
    # Kubernetes itself cleans up after a lost host, and after a deletion that was allowed.
    - name: not-kubernetes
      expression: >-
        !request.userInfo.username.matches(
        '^system:(node:.*|kube-controller-manager|kube-scheduler|serviceaccount:kube-system:.*(-controller|-garbage-collector))$')
    - name: not-already-deleted
      expression: "!has(oldObject.metadata.deletionTimestamp)"
    - name: not-unprotected
      expression: >-
        ![oldObject, object].exists(one, one != null && one.metadata.?annotations[?'claviger/unprotected'].orValue('') == 'true')
  variables:
    - { name: kind, expression: request.resource.resource }
    - { name: name, expression: string(oldObject.metadata.name) }
    - name: override
      expression: >-
        ' To delete it on purpose, first run: kubectl -n {{ $namespace }} annotate ' + variables.kind + '/' + variables.name + ' claviger/unprotected=true'
  validations:
    - expression: >-
        variables.kind != 'pods' || !variables.name.matches('^{{ $fullname }}-[0-9]+-0$')
        || !oldObject.status.?conditions.orValue([]).exists(condition, condition.type == 'Ready' && condition.status == 'True')
      messageExpression: >-
        'Deleting a ready Claviger pod ignores the PodDisruptionBudget, and can cost the majority. To apply changes, run
        deploy/rolling-restart.sh pods:{{ $namespace }}/{{ .Release.Name }}.' + variables.override
    - expression: >-
        variables.kind != 'statefulsets' || !variables.name.matches('^{{ $fullname }}-[0-9]+$')
        || (object != null && object.spec.?replicas.orValue(0) in [dyn(1), dyn(oldObject.spec.?replicas.orValue(0))])
      messageExpression: >-
        'This StatefulSet runs one Claviger node. To add or remove nodes, see docs/kubernetes-operations.md.' + variables.override
    - expression: >-
        variables.kind != 'persistentvolumeclaims' || !variables.name.matches('^data-{{ $fullname }}-[0-9]+-0$')
        {{- with $retired }}
        || variables.name in {{ toJson . }}
        {{- end }}
      messageExpression: >-
        'This volume holds the data of a Claviger node that is not in `retired`.' + variables.override
    - expression: variables.kind != 'services' || variables.name != '{{ $fullname }}-nodes'
      messageExpression: >-
        'Without this Service, the Claviger nodes cannot find each other.' + variables.override
    - expression: variables.kind != 'namespaces'
      messageExpression: >-
        'This namespace holds Claviger nodes and their volumes.' + variables.override
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $fullname }}.{{ $namespace }}
  labels: {{- include "claviger.labels" . | nindent 4 }}
spec:
  policyName: {{ $fullname }}.{{ $namespace }}
  validationActions: [Deny]
{{- end }}
