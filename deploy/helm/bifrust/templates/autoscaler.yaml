{{- range $group := include "bifrust.groups" . | fromJsonArray }}
{{- with .autoscaling }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $group.name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "bifrust.labels" $ | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $group.name }}}
  minReplicas: {{ int $group.replicas }}
  maxReplicas: {{ int .maxReplicas }}
  {{- with .metrics }}
  metrics: {{- toYaml . | nindent 4 }}
  {{- else }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ .targetCPUUtilizationPercentage | default 70 | int }}}
  {{- end }}
  {{- with .behavior }}
  behavior: {{- toYaml . | nindent 4 }}
  {{- else }}
  # The clients of each pod that goes have to connect again.
  behavior:
    scaleDown:
      policies: [{type: Pods, value: 1, periodSeconds: 120}]
  {{- end }}
{{- end }}
{{- end }}
