{{/* The name of the ConfigMap with this `content`, for the workloads that have this `name`. */}}
{{- define "bifrust.configName" -}}
{{- printf "%s-config-%s" .name (sha256sum .content | trunc 10) -}}
{{- end -}}

{{/*
The ConfigMaps of a config file. Each version has its own, which never changes, so a pod that restarts during a failed
update keeps its working config. The ConfigMap `name` lists the earlier versions, and has the further `data`.

An upgrade renders the versions of the last ten revisions again, and those of the `pods`, so that Helm does not delete
them. With helm.sh/resource-policy instead, they would outlive the release, and `helm rollback` would refuse them.
*/}}
{{- define "bifrust.configMaps" -}}
{{- $namespace := .root.Release.Namespace -}}
{{- $current := include "bifrust.configName" . -}}
{{- $installed := dig "data" dict (lookup "v1" "ConfigMap" $namespace .name) -}}
{{- $versions := prepend (splitList " " (dig "versions" "" $installed)) $current | compact | uniq -}}
{{- $kept := slice $versions 0 (min 11 (len $versions)) -}}
{{- range .pods -}}
{{- range dig "spec" "volumes" list (lookup "v1" "Pod" $namespace .) -}}
{{- if eq .name "config" }}{{ $kept = append $kept .configMap.name | uniq }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $data := set (deepCopy .data) "versions" (join " " $kept) -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .name }}
  namespace: {{ $namespace }}
  labels: {{- toYaml .labels | nindent 4 }}
data: {{ toJson $data }}
{{- range $name := without $kept .name }}
{{- $file := dict $.key $.content }}
{{- if ne $name $current }}{{ $file = dig "data" dict (lookup "v1" "ConfigMap" $namespace $name) }}{{ end }}
{{- if $file }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  labels: {{- toYaml $.labels | nindent 4 }}
  annotations:
    # Argo CD then deletes an earlier version only after the update has succeeded.
    argocd.argoproj.io/sync-options: PruneLast=true
immutable: true
data: {{ toJson $file }}
{{- end }}
{{- end }}
{{- end -}}
