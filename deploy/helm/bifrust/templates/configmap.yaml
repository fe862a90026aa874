{{- /* An update replaces the first pod of a StatefulSet last, so that pod has the oldest config. */ -}}
{{- $pods := list -}}
{{- range include "bifrust.groups" . | fromJsonArray }}{{ if .data }}{{ $pods = append $pods (printf "%s-0" .name) }}{{ end }}{{ end -}}
{{- /* `expect` is not in the pod template, so that scaling restarts no pod. A node accepts at most 32. */ -}}
{{- $data := dict "expect" (min .Values.replicas 32 | toString) -}}
{{- $labels := include "bifrust.labels" . | fromYaml -}}
{{ include "bifrust.configMaps" (dict "root" . "name" (include "bifrust.name" .) "key" "bifrust.toml" "content" .Values.config "labels" $labels "pods" $pods "data" $data) }}
