{{/*
Both templates get the installed StatefulSet (empty at first, and without a cluster), the new number of replicas, the
checksum of the new pod, and the values.
*/}}

{{/* Refuses an upgrade that could stop a pod while the data lacks the copies of another one. */}}
{{- define "bifrust.checkUpgrade" -}}
{{- $running := dig "spec" "replicas" 0 .installed | int -}}
{{- $status := dig "status" dict .installed -}}
{{- $notes := dig "metadata" "annotations" dict .installed -}}
{{- $ready := dig "readyReplicas" 0 $status | int -}}
{{- $isChecked := and (gt $running 1) (not .values.upgradeWhileUnready) -}}
{{- if and $isChecked (lt $ready $running) -}}
{{- fail (printf "only %d of %d pods are ready, so stopping another one could make data unavailable; repair them first, or set upgradeWhileUnready=true if this upgrade is the repair" $ready $running) -}}
{{- end -}}
{{- if lt .replicas (sub $running 1) -}}
{{- fail (printf "replicas: going from %d to %d nodes at once would make data unavailable; remove one at a time, and keep three" $running .replicas) -}}
{{- end -}}
{{- $removes := lt .replicas $running -}}
{{- $restarts := ne .pod (get $notes "checksum/pod") -}}
{{- if and $removes $restarts -}}
{{- fail "replicas: this upgrade removes a pod and restarts the others, so two pods could stop at once; change the image, chart version and other values first, and lower replicas in an upgrade of its own" -}}
{{- end -}}
{{- if and $isChecked (or $removes $restarts) -}}
{{- /* The count of ready pods lags behind: a pod that is about to stop, or is stopping, may still be ready. */ -}}
{{- $isSeen := ge (dig "observedGeneration" 0 $status | int) (dig "metadata" "generation" 0 .installed | int) -}}
{{- $isRolledOut := eq (get $status "currentRevision") (get $status "updateRevision") -}}
{{- $isScaled := eq (dig "replicas" 0 $status | int) $running -}}
{{- if not (and $isSeen $isRolledOut $isScaled) -}}
{{- fail "the previous upgrade has not finished, so two pods could stop at once; wait for `kubectl rollout status`, or set upgradeWhileUnready=true if this upgrade is the repair" -}}
{{- end -}}
{{- /* The pod drains, the others wait 10 minutes for its return, and then they copy its data. */ -}}
{{- $wait := add .values.drain.timeoutSeconds 900 -}}
{{- $left := sub (add (get $notes "bifrust/pod-removed-at" | int64) $wait) (now | unixEpoch | int64) -}}
{{- if gt $left 0 -}}
{{- fail (printf "an earlier upgrade has removed a pod, and the others may not have its copies of the data yet; try again in %d s, or set upgradeWhileUnready=true if `bifrust cluster status` says that any node may fail" $left) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Annotations of the StatefulSet, for the check of the next upgrade. */}}
{{- define "bifrust.upgradeNotes" -}}
{{- $removedAt := dig "metadata" "annotations" "bifrust/pod-removed-at" "" .installed -}}
{{- if lt .replicas (dig "spec" "replicas" 0 .installed | int) -}}
{{- $removedAt = now | unixEpoch -}}
{{- end -}}
checksum/pod: {{ quote .pod }}
{{- with $removedAt }}
bifrust/pod-removed-at: {{ quote . }}
{{- end }}
{{- end -}}
