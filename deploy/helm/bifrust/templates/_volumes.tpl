{{/*
Refuses an upgrade that changes the volumes of an installed StatefulSet. Kubernetes refuses it too, but only after Helm
has changed the other objects. Gets the `root` and the new `groups`.
*/}}
{{- define "bifrust.checkVolumes" -}}
{{- $resized := list -}}
{{- range $group := .groups -}}
{{- with and .data (lookup "apps/v1" "StatefulSet" $.root.Release.Namespace .name) -}}
{{- $claim := (first .spec.volumeClaimTemplates).spec -}}
{{- $new := $group.values.persistence -}}
{{- $class := $claim.storageClassName | default "" -}}
{{- if ne $class ($new.storageClass | default "") -}}
{{- fail (printf "persistence.storageClass: Kubernetes cannot change the class of the volumes of %s; set it back to %q. For another class, restore a backup into a new release" $group.name $class) -}}
{{- end -}}
{{- $size := $claim.resources.requests.storage -}}
{{- if ne (include "bifrust.bytes" $size) (include "bifrust.bytes" $new.size) -}}
{{- $resized = append $resized (printf "%s from %s to %s" $group.name $size $new.size) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with $resized -}}
{{- fail (printf "persistence.size: an upgrade cannot change the volumes of a StatefulSet (%s); set the size back, or follow docs/operating/kubernetes.md#grow-the-volumes" (join ", " .)) -}}
{{- end -}}
{{- end -}}

{{/* The bytes of a quantity. Kubernetes stores 1.5Gi as 1536Mi, and 1.1Gi in thousandths of a byte. */}}
{{- define "bifrust.bytes" -}}
{{- $number := regexFind "^[0-9.]+" . -}}
{{- $units := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- mulf $number (get $units (trimPrefix $number .)) | ceil | int64 -}}
{{- end -}}
