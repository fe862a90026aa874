{{- if not .Values.cluster.existingSecret }}
---
{{ include "bifrust.randomSecret" (dict "root" . "name" (include "bifrust.clusterSecret" .) "key" "key" "value" "cluster.existingSecret") }}
{{- end }}
{{- if and .Values.firstUser.name (not .Values.firstUser.existingSecret) }}
---
{{ include "bifrust.randomSecret" (dict "root" . "name" (include "bifrust.firstUserSecret" .) "key" "password" "value" "firstUser.existingSecret") }}
{{- end }}
