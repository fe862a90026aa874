{{- $name := include "bifrust.name" . -}}
# MQTT clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "bifrust.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.externalTrafficPolicy }}
  {{- if eq $.Values.service.type "ClusterIP" }}
  {{- fail "service.externalTrafficPolicy needs service.type NodePort or LoadBalancer" }}
  {{- end }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  selector: {{- include "bifrust.selectorOfPodsWith" (dict "root" . "label" "mqtt") | nindent 4 }}
  ports:
    {{- range $listener, $port := include "bifrust.listeners" . | fromYaml }}
    - {name: mqtt-{{ $listener }}, port: {{ $port }}, targetPort: mqtt-{{ $listener }}, appProtocol: tcp}
    {{- end }}
---
# The management API. It is not on the service above, which may be public.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-api
  namespace: {{ .Release.Namespace }}
  labels: {{- include "bifrust.labels" . | nindent 4 }}
spec:
  # No pod is ready in an outage, when the console and the health are needed most.
  publishNotReadyAddresses: true
  selector: {{- include "bifrust.selector" . | nindent 4 }}
  ports:
    - {name: api, port: 8091, targetPort: api}
---
# The management API of the pods that are ready, for programs. The service above also keeps the pod of a dead machine.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-api-ready
  namespace: {{ .Release.Namespace }}
  labels: {{- include "bifrust.labels" . | nindent 4 }}
spec:
  selector: {{- include "bifrust.selector" . | nindent 4 }}
  ports:
    - {name: api, port: 8091, targetPort: api}
---
# Nodes find each other under this name. They become ready only after that, so it lists pods that are not ready, too.
# It leaves out pods without data, which may be many and come and go.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  namespace: {{ .Release.Namespace }}
  labels: {{- include "bifrust.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "bifrust.selectorOfPodsWith" (dict "root" . "label" "data") | nindent 4 }}
  ports:
    - {name: cluster-tcp, port: 8092, targetPort: cluster-tcp, protocol: TCP}
    - {name: cluster-udp, port: 8092, targetPort: cluster-udp, protocol: UDP}
