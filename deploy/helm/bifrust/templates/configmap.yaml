apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "bifrust.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "bifrust.labels" . | nindent 4 }}
data:
  bifrust.toml: {{ .Values.config | quote }}
  # Kept out of the pod template, so that scaling restarts no pod. Only the first start of a cluster uses it.
  # A node accepts at most 32.
  expect: {{ min .Values.replicas 32 | quote }}
