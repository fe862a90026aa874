{{- $groups := include "bifrust.groups" . | fromJsonArray -}}
{{- if gt (int .Values.replicas) 1 }}
---
# Data has three copies and needs two, however many nodes there are. All groups with data share this budget, because a
# node may have copies without a role for them, and Kubernetes evicts no pod that has two budgets.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "bifrust.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "bifrust.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "bifrust.selectorOfPodsWith" (dict "root" . "label" "data") | nindent 6 }}
{{- end }}
{{- range $groups }}
{{- if not .data }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "bifrust.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 25%
  selector:
    matchLabels:
      {{- include "bifrust.selector" $ | nindent 6 }}
      bifrust/group: {{ quote .id }}
{{- end }}
{{- end }}
