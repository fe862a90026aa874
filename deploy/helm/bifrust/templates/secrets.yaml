{{- if not .Values.cluster.existingSecret }}
---
{{ include "bifrust.randomSecret" (dict "root" . "name" (include "bifrust.clusterSecret" .) "key" "key" "value" "cluster.existingSecret") }}
{{- end }}
{{- if not (or (.Values.metrics).public (.Values.metrics).existingSecret) }}
---
{{ include "bifrust.randomSecret" (dict "root" . "name" (include "bifrust.metricsSecret" .) "key" "token" "value" "metrics.existingSecret") }}
{{- end }}
{{- if and .Values.firstUser.name (not .Values.firstUser.existingSecret) }}
---
{{ include "bifrust.randomSecret" (dict "root" . "name" (include "bifrust.firstUserSecret" .) "key" "password" "value" "firstUser.existingSecret") }}
{{- end }}
