{{- range include "bifrust.workloads" . | fromJsonArray }}
---
apiVersion: apps/v1
kind: {{ .kind }}
metadata:
  name: {{ .name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "bifrust.labels" $ | nindent 4 }}
  annotations: {{- toYaml .notes | nindent 4 }}
spec:
  {{- if not .autoscaling }}
  replicas: {{ int .replicas }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "bifrust.selector" $ | nindent 6 }}
      {{- with .id }}
      bifrust/group: {{ quote . }}
      {{- end }}
  template:
{{- .pod }}
  {{- if .data }}
  serviceName: {{ include "bifrust.name" $ }}-nodes
  # No node is ready without the others. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    {{- if .isHeld }}
    type: OnDelete
    rollingUpdate: null
    {{- else }}
    type: RollingUpdate
    rollingUpdate: {partition: {{ if .paused }}{{ int .replicas }}{{ else }}0{{ end }}}
    {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .values.persistence.size }}
  {{- else }}
  # New pods are ready before old ones send their clients away.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}
  # A Deployment does not count the pods that drain, so each quarter waits until the one before must have stopped.
  {{- $grace := include "bifrust.graceSeconds" .values }}
  minReadySeconds: {{ $grace }}
  progressDeadlineSeconds: {{ add $grace 600 }}
  {{- end }}
{{- end }}
