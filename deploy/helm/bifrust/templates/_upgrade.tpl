{{/*
Refuses an upgrade that could stop a pod while the data lacks the copies of another one, or leave no pod for clients.
Gets the `root`, and the new `groups` with the `checksum` of their pods. Sets the `notes` of each group: annotations
for the check of the next upgrade. Sets `isHeld` if Kubernetes must stop none of its pods.
Nothing is installed at first, and without a cluster.
*/}}
{{- define "bifrust.checkUpgrade" -}}
{{- $values := .root.Values -}}
{{- $namespace := .root.Release.Namespace -}}
{{- $first := first .groups -}}
{{- $installed := lookup "apps/v1" "StatefulSet" $namespace $first.name -}}
{{- $notes := dig "metadata" "annotations" dict $installed -}}
{{- if and .root.Release.IsInstall (gt (int $first.replicas) 32) (not $values.upgradeWhileUnready) -}}
{{- fail "replicas: at most 32 nodes can form a new cluster; install with fewer and raise replicas in an upgrade, or put further nodes into groups. If the cluster exists already, set upgradeWhileUnready=true" -}}
{{- end -}}

{{- $new := dict -}}
{{- range .groups -}}
{{- $_ := set . "notes" (dict "checksum/pod" .checksum "bifrust/roles" (join "," .roles)) -}}
{{- if .autoscaling }}{{ $_ := set .notes "bifrust/autoscaled" "true" }}{{ end -}}
{{- $_ := set $new (printf "%s/%s" .kind .name) . -}}
{{- end -}}
{{- $firstKey := printf "StatefulSet/%s" $first.name -}}
{{- $workloads := without (keys $new) $firstKey | sortAlpha | join "," -}}
{{- $earlier := get $notes "bifrust/groups" -}}

{{- $sum := dict "running" 0 "ready" 0 "removed" 0 "restarted" dict "restarts" list -}}
{{- range $key := prepend (splitList "," $earlier | compact) $firstKey -}}
{{- with lookup "apps/v1" (dir $key) $namespace (base $key) -}}
{{- $change := dict "installed" . "group" (get $new $key | default dict) "sum" $sum "values" $values -}}
{{- include "bifrust.compareClients" $change -}}
{{- if eq .kind "StatefulSet" }}{{ include "bifrust.compareData" $change }}{{ end -}}
{{- end -}}
{{- end -}}

{{- $isChecked := and (gt $sum.running 1) (not $values.upgradeWhileUnready) -}}
{{- if and $isChecked (lt $sum.ready $sum.running) -}}
{{- fail (printf "only %d of %d pods are ready, so stopping another one could make data unavailable; repair them first, or set upgradeWhileUnready=true if this upgrade is the repair" $sum.ready $sum.running) -}}
{{- end -}}
{{- if gt $sum.removed 1 -}}
{{- fail (printf "replicas: removing %d nodes that store data at once would make data unavailable; remove one at a time, and keep three" $sum.removed) -}}
{{- end -}}
{{- if and $sum.removed $sum.restarted -}}
{{- fail "replicas: this upgrade removes a pod and restarts the others, so two pods could stop at once; change the image, chart version and other values first, and lower replicas in an upgrade of its own" -}}
{{- end -}}
{{- with $sum.overlap -}}
{{- fail (printf "%s, and Kubernetes would restart a pod of each at once; set groups.NAME.paused=true for all such groups but one, and end one pause in each of the next upgrades" .) -}}
{{- end -}}
{{- if and $sum.endsServing (not $sum.keepsServing) (not $values.upgradeWhileUnready) -}}
{{- fail "this upgrade takes the role mqtt from all pods that serve clients now; add the new group with that role in an upgrade of its own, and wait until its pods are ready" -}}
{{- end -}}
{{- $stops := or $sum.removed $sum.restarted -}}
{{- if and $isChecked $sum.isUnfinished (or $stops $sum.endsServing (ne $workloads $earlier)) -}}
{{- fail "the previous upgrade has not finished, so two pods could stop at once; wait for `kubectl rollout status`, or set upgradeWhileUnready=true if this upgrade is the repair" -}}
{{- end -}}
{{- $removedAt := get $notes "bifrust/pod-removed-at" -}}
{{- /* The pod drains, the others wait 10 minutes for its return, and then they copy its data. */ -}}
{{- $wait := 0 -}}
{{- range .groups }}{{ if .data }}{{ $wait = max $wait (add .values.drain.timeoutSeconds 900) }}{{ end }}{{ end -}}
{{- $left := sub (add (int64 $removedAt) $wait) (now | unixEpoch | int64) -}}
{{- if and $isChecked $stops (gt $left 0) -}}
{{- fail (printf "an earlier upgrade has removed a pod, and the others may not have its copies of the data yet; try again in %d s, or set upgradeWhileUnready=true if `bifrust cluster status` says that any node may fail" $left) -}}
{{- end -}}

{{- if and $values.upgradeWhileUnready (gt $sum.running 1) (lt $sum.ready $sum.running) -}}
{{- include "bifrust.holdForRepair" (dict "namespace" $namespace "restarts" $sum.restarts "unready" (sub $sum.running $sum.ready)) -}}
{{- end -}}

{{- with $workloads }}{{ $_ := set $first.notes "bifrust/groups" . }}{{ end -}}
{{- with ternary (now | unixEpoch) $removedAt (gt $sum.removed 0) }}{{ $_ := set $first.notes "bifrust/pod-removed-at" . }}{{ end -}}
{{- end -}}

{{/*
Kubernetes begins an update with the last pod of each StatefulSet, even while another pod is not ready. Unless these
last pods include all that are `unready`, this holds the groups in `restarts`: only a pod that is deleted gets the change.
*/}}
{{- define "bifrust.holdForRepair" -}}
{{- $left := .unready -}}
{{- range .restarts -}}
{{- $running := int .installed.spec.replicas -}}
{{- $last := lookup "v1" "Pod" $.namespace (printf "%s-%d" .group.name (sub $running 1)) -}}
{{- /* A pod that the status counts as ready is not among the `unready`, whatever has happened to it since. */ -}}
{{- $isReady := ge (dig "status" "readyReplicas" 0 .installed | int) $running -}}
{{- range dig "status" "conditions" list $last -}}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) -}}
{{- end -}}
{{- if not $isReady }}{{ $left = sub $left 1 }}{{ end -}}
{{- end -}}

{{- range ternary .restarts list (gt $left 0) -}}
{{- $_ := set .group "isHeld" true -}}
{{- /* Without a checksum, the end of the hold counts as a restart. */ -}}
{{- $_ := set .group "notes" (pick (dig "metadata" "annotations" dict .installed) "bifrust/roles") -}}
{{- end -}}
{{- end -}}

{{/*
The next two templates compare an `installed` workload with its new `group`, which is empty if the upgrade removes it.
They add what they find to `sum`.
*/}}

{{- define "bifrust.compareClients" -}}
{{- $notes := dig "metadata" "annotations" dict .installed -}}
{{- $running := dig "spec" "replicas" 0 .installed | int -}}
{{- if and $running (contains "mqtt" (dig "bifrust/roles" "mqtt" $notes)) -}}
{{- if not (and .group.replicas (has "mqtt" .group.roles)) -}}
{{- $_ := set .sum "endsServing" true -}}
{{- else if dig "status" "readyReplicas" 0 .installed -}}
{{- $_ := set .sum "keepsServing" true -}}
{{- end -}}
{{- end -}}
{{- if and .group.autoscaling (gt $running 1) (not (hasKey $notes "bifrust/autoscaled")) (not .values.upgradeWhileUnready) -}}
{{- fail (printf "groups.%s.autoscaling: Kubernetes shrinks a Deployment to one pod when its replicas are removed; add a new group with the autoscaler, and then remove this group" .group.id) -}}
{{- end -}}
{{- end -}}

{{- define "bifrust.compareData" -}}
{{- $sum := .sum -}}
{{- $name := .installed.metadata.name -}}
{{- $notes := dig "metadata" "annotations" dict .installed -}}
{{- $status := dig "status" dict .installed -}}
{{- $running := dig "spec" "replicas" 0 .installed | int -}}
{{- $_ := set $sum "running" (add $sum.running $running) -}}
{{- $_ := set $sum "ready" (add $sum.ready (min $running (dig "readyReplicas" 0 $status))) -}}
{{- $_ := set $sum "removed" (add $sum.removed (max 0 (sub $running .group.replicas))) -}}

{{- /* The count of ready pods lags behind: a pod that is about to stop, or is stopping, may still be ready. */ -}}
{{- $isSeen := ge (dig "observedGeneration" 0 $status | int) (dig "metadata" "generation" 0 .installed | int) -}}
{{- $strategy := dig "spec" "updateStrategy" dict .installed -}}
{{- $wasPaused := ($strategy.rollingUpdate).partition -}}
{{- $wasHeld := eq (get $strategy "type") "OnDelete" -}}
{{- $isRolledOut := or $wasPaused $wasHeld (eq (get $status "currentRevision") (get $status "updateRevision")) -}}
{{- $isScaled := eq (dig "replicas" 0 $status | int) $running -}}
{{- if not (and $isSeen $isRolledOut $isScaled) }}{{ $_ := set $sum "isUnfinished" true }}{{ end -}}

{{- if .group.paused -}}
{{- /* The notes describe the pods that run, so the end of the pause counts as their restart. */ -}}
{{- $_ := set .group "notes" (pick $notes "checksum/pod" "bifrust/roles") -}}
{{- else if and $running .group.replicas (ne .group.checksum (get $notes "checksum/pod")) -}}
{{- $_ := set $sum "restarts" (append $sum.restarts (pick . "installed" "group")) -}}
{{- $stored := include "bifrust.kindsOfData" (dig "bifrust/roles" "store" $notes | splitList ",") | fromJsonArray -}}
{{- range $kind := concat $stored .group.data | uniq -}}
{{- with get $sum.restarted $kind -}}
{{- $_ := set $sum "overlap" (printf "%s and %s both store the data of the role %s" . $name $kind) -}}
{{- end -}}
{{- $_ := set $sum.restarted $kind $name -}}
{{- end -}}
{{- end -}}
{{- end -}}
