{{/* At most 52 characters, because Kubernetes appends 11 to the name of a StatefulSet in a label. */}}
{{- define "bifrust.name" -}}
{{- ternary .Release.Name (printf "%s-bifrust" .Release.Name) (contains "bifrust" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "bifrust.selector" -}}
app.kubernetes.io/name: bifrust
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "bifrust.labels" -}}
{{ include "bifrust.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{- define "bifrust.clusterSecret" -}}
{{- .Values.cluster.existingSecret | default (printf "%s-cluster" (include "bifrust.name" .)) -}}
{{- end -}}

{{- define "bifrust.firstUserSecret" -}}
{{- .Values.firstUser.existingSecret | default (printf "%s-first-user" (include "bifrust.name" .)) -}}
{{- end -}}

{{/* Empty if /metrics needs no token. `helm upgrade --reuse-values` from an earlier chart has no value `metrics`. */}}
{{- define "bifrust.metricsSecret" -}}
{{- if not (.Values.metrics).public -}}
{{- (.Values.metrics).existingSecret | default (printf "%s-metrics" (include "bifrust.name" .)) -}}
{{- end -}}
{{- end -}}

{{/* The open MQTT listeners: their keys in [listen], and their ports. */}}
{{- define "bifrust.listeners" -}}
{{- if or (not .Values.tls.secret) .Values.tls.keepPlainPorts }}
tcp: 1883
ws: 8083
{{- end }}
{{- if .Values.tls.secret }}
tls: 8883
wss: 8084
{{- end }}
{{- end -}}

{{/*
A secret with one random value, which an upgrade keeps. It also outlives the release, as the volumes do: they have the
hash of the password. `value` is the chart's value that names another secret.

`helm template` sees no cluster, and so cannot know whether the secret exists. It makes the type random too. Kubernetes
refuses to change a type, so the manifest can create the secret but never overwrite it, and the error quotes the advice.
*/}}
{{- define "bifrust.randomSecret" -}}
{{- $existing := lookup "v1" "Secret" .root.Release.Namespace .name -}}
{{- $type := dig "type" "Opaque" $existing -}}
{{- /* With a cluster, even an empty list is an object. */ -}}
{{- if and (not $existing) (not (lookup "v1" "Secret" .root.Release.Namespace "")) -}}
{{- $type = printf "bifrust/random-%s/to-sync-again-copy-this-secret-and-set-%s" (randAlphaNum 8) .value -}}
{{- end -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace }}
  labels: {{- include "bifrust.labels" .root | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: {{ quote $type }}
data:
  {{ .key }}: {{ dig "data" .key "" $existing | default (randAlphaNum 48 | b64enc) | quote }}
{{- end -}}
