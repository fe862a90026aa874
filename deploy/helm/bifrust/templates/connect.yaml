{{- if .Values.connect.config -}}
{{- $name := printf "%s-connect" (include "bifrust.name" . | trunc 44 | trimSuffix "-") -}}
{{- /* Another name than the broker's, whose services must not select these pods. */ -}}
{{- $selector := dict "app.kubernetes.io/name" "bifrust-connect" "app.kubernetes.io/instance" .Release.Name -}}
{{- $labels := merge (dict) $selector (include "bifrust.labels" . | fromYaml) -}}
{{- $config := printf "%s\n[metrics]\naddress = \"%s:8093\"\n" .Values.connect.config (ternary "[::]" "0.0.0.0" .Values.ipv6) -}}
{{ include "bifrust.configMaps" (dict "root" . "name" $name "key" "connect.toml" "content" $config "labels" $labels "pods" (list (printf "%s-0" $name)) "data" dict) }}
---
# The connector stores nothing. It is a StatefulSet because the name of a pod is part of the client ids of its sessions.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.connect.replicas }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- toYaml $selector | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{- include "bifrust.podSecurityContext" .Values | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $key := list "nodeSelector" "tolerations" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      containers:
        - name: bifrust-connect
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/bin/bifrust-connect, start, --config, /etc/bifrust/connect/connect.toml]
          env:
            - name: BIFRUST_CONNECT_INSTANCE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: metrics, containerPort: 8093}
          # Not /readyz: a pod whose target is down would block the update that corrects its config.
          readinessProbe:
            httpGet: {path: /healthz, port: metrics}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 10
          resources: {{- toYaml .Values.connect.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/bifrust/connect, readOnly: true}
            {{- if .Values.connect.secret }}
            - {name: secrets, mountPath: /etc/bifrust/secrets, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ include "bifrust.configName" (dict "name" $name "content" $config) }}}
        {{- with .Values.connect.secret }}
        - name: secrets
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
{{- if .Values.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- merge (dict) $labels .Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: {{ .Values.podMonitor.interval }}
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- end }}
