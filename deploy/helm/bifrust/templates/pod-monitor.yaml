{{- if .Values.podMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "bifrust.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "bifrust.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "bifrust.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: api
      path: /metrics
      interval: {{ .Values.podMonitor.interval }}
      {{- with include "bifrust.metricsSecret" . }}
      authorization:
        credentials: {name: {{ quote . }}, key: token}
      {{- end }}
      {{- if .Values.api.tlsSecret }}
      {{- if not .Values.podMonitor.tlsConfig }}
      {{- fail "with api.tlsSecret, set podMonitor.tlsConfig: its ca, and as serverName a name of the certificate" }}
      {{- end }}
      scheme: https
      tlsConfig: {{- toYaml .Values.podMonitor.tlsConfig | nindent 8 }}
      {{- end }}
      relabelings:
        # A pod keeps its name and changes its address.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_label_bifrust_group], targetLabel: node_group}
{{- end }}
