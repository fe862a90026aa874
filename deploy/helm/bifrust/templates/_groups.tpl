{{/* The kinds of data that a list of roles stores, as a JSON list. */}}
{{- define "bifrust.kindsOfData" -}}
{{- ternary (list "sessions" "retained" "routes") (without . "mqtt") (has "store" .) | toJson -}}
{{- end -}}

{{/*
All groups as a JSON list. It begins with the first nodes, which the values at the top level describe; their `id` is
empty. `values` are the chart's values with those of the group in their place. `replicas` is the least number of pods.
*/}}
{{- define "bifrust.groups" -}}
{{- $name := include "bifrust.name" . -}}
{{- $shared := omit .Values "groups" -}}
{{- /* `helm upgrade --reuse-values` leaves out the defaults that an earlier chart did not have. */ -}}
{{- $first := dict "id" "" "name" $name "roles" (.Values.roles | default (list "mqtt" "store")) -}}
{{- $groups := list (merge $first (dict "replicas" (int .Values.replicas) "values" $shared)) -}}
{{- range $id, $given := .Values.groups -}}
{{- if not (kindIs "invalid" $given) -}}
{{- $values := deepCopy $shared -}}
{{- range $key, $value := omit $given "roles" "replicas" "autoscaling" "paused" -}}
{{- if has $key (list "persistence" "drain" "podAnnotations" "podLabels") -}}
{{- $value = mergeOverwrite (get $values $key | default dict) $value -}}
{{- else if eq $key "extraEnv" -}}
{{- $value = concat ($values.extraEnv | default list) $value -}}
{{- end -}}
{{- $_ := set $values $key $value -}}
{{- end -}}
{{- $group := dict "id" $id "name" (printf "%s-%s" $name $id) "roles" $given.roles "values" $values "paused" $given.paused -}}
{{- $_ := set $group "replicas" (dig "replicas" 3 $given | int) -}}
{{- if dig "autoscaling" "enabled" false $given -}}
{{- $_ := set $group "autoscaling" $given.autoscaling -}}
{{- $_ := set $group "replicas" (dig "minReplicas" 2 $given.autoscaling | int) -}}
{{- end -}}
{{- $groups = append $groups $group -}}
{{- end -}}
{{- end -}}
{{- range $groups -}}
{{- $_ := set . "data" (include "bifrust.kindsOfData" .roles | fromJsonArray) -}}
{{- $_ := set . "kind" (ternary "Deployment" "StatefulSet" (empty .data)) -}}
{{- end -}}
{{- toJson $groups -}}
{{- end -}}

{{/* The groups after all checks, each with its `pod` and with what "bifrust.checkUpgrade" adds. */}}
{{- define "bifrust.workloads" -}}
{{- $groups := include "bifrust.groups" . | fromJsonArray -}}
{{- range rest $groups -}}
{{- include "bifrust.checkGroup" (dict "group" . "given" (get $.Values.groups .id)) -}}
{{- end -}}
{{- include "bifrust.checkLayout" $groups -}}
{{- range $groups -}}
{{- $_ := set . "pod" (include "bifrust.pod" (dict "Values" .values "Release" $.Release "Chart" $.Chart "group" .)) -}}
{{- $_ := set . "checksum" (sha256sum .pod) -}}
{{- end -}}
{{- include "bifrust.checkUpgrade" (dict "root" . "groups" $groups) -}}
{{- include "bifrust.checkVolumes" (dict "root" . "groups" $groups) -}}
{{- toJson $groups -}}
{{- end -}}

{{/* Selects the pods with a `label`: `mqtt` for those with that role, or `data` for those that store data. */}}
{{- define "bifrust.selectorOfPodsWith" -}}
{{- include "bifrust.selector" .root }}
bifrust/{{ .label }}: "true"
{{- end -}}

{{/* Refuses a list of groups that cannot work as a broker. */}}
{{- define "bifrust.checkLayout" -}}
{{- $first := first . -}}
{{- $hasGroups := gt (len .) 1 -}}
{{- if eq (int $first.replicas) 2 -}}
{{- fail "replicas: two nodes survive no failure, because data needs more than half of its copies; use 1, or 3 and more" -}}
{{- end -}}
{{- if not $first.data -}}
{{- fail "roles: the first nodes form the cluster, so they must store data; add store, sessions, retained or routes, and put the nodes that only serve clients into groups" -}}
{{- end -}}
{{- if and $hasGroups (lt (int $first.replicas) 3) -}}
{{- fail "replicas: with groups, use 3 or more; otherwise pods without a volume could get copies of the data" -}}
{{- end -}}
{{- $nodes := dict "mqtt" 0 "sessions" 0 "retained" 0 "routes" 0 -}}
{{- range $group := . -}}
{{- range $role := concat .data .roles | uniq -}}
{{- $_ := set $nodes $role (add (get $nodes $role) $group.replicas) -}}
{{- end -}}
{{- end -}}
{{- if not $nodes.mqtt -}}
{{- fail "no node has the role mqtt, so no client could connect; add it to roles, or add a group that has it" -}}
{{- end -}}
{{- range $role := list "sessions" "retained" "routes" -}}
{{- if lt (get $nodes $role) (ternary 3 1 $hasGroups) -}}
{{- fail (printf "%d nodes have the role %s or store, but this data has three copies; give three nodes one of these roles, in roles or in groups" (get $nodes $role) $role) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Refuses wrong values of one entry of `groups`. Gets the `group`, and the entry as `given`. */}}
{{- define "bifrust.checkGroup" -}}
{{- $given := .given -}}
{{- with .group -}}
{{- $key := printf "groups.%s" .id -}}
{{- if or (eq .id "connect") (not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" .id)) -}}
{{- fail (printf "%s: the name of a group has lower-case letters, digits and dashes, begins with a letter, does not end with a dash, and is not \"connect\"" $key) -}}
{{- end -}}
{{- if gt (len .name) 52 -}}
{{- fail (printf "%s: %s has more than the 52 characters that Kubernetes allows; shorten the name of the group" $key .name) -}}
{{- end -}}
{{- if and .data .autoscaling -}}
{{- fail (printf "%s.autoscaling: nodes that store data must be removed one at a time, which an autoscaler does not ensure; use it only with roles: [mqtt]" $key) -}}
{{- end -}}
{{- if and (not .data) (or $given.persistence .paused) -}}
{{- fail (printf "%s: persistence and paused are only for groups that store data; remove them" $key) -}}
{{- end -}}
{{- if .autoscaling -}}
{{- if lt (int .autoscaling.maxReplicas) (int .replicas) -}}
{{- fail (printf "%s.autoscaling: set maxReplicas to at least minReplicas, which is %d" $key (int .replicas)) -}}
{{- end -}}
{{- $resources := .values.resources | default dict -}}
{{- if not (or .autoscaling.metrics ($resources.requests).cpu ($resources.limits).cpu) -}}
{{- fail (printf "%s.autoscaling: the target is a percentage of resources.requests.cpu; set that value, or autoscaling.metrics" $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
