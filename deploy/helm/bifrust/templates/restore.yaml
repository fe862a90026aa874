{{- $restore := .Values.restore | default dict }}
{{- if $restore.from }}
{{- /* Each namespace has this ConfigMap, and only `helm template` cannot see it. */}}
{{- if lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt" }}
{{- fail "restore.from is only for `helm template`, because the restore must end before the nodes start: docs/operating/kubernetes.md#restore-a-backup" }}
{{- end }}
{{- $name := include "bifrust.name" . }}
{{- /* Only this section of the config, because the others may name files and secrets that this pod lacks. */}}
{{- $section := regexFind "(?m)^\\s*\\[backup\\].*\\n?(^[ \\t]*([^\\[\\s].*)?\\r?\\n?)*" .Values.config }}
{{- $secrets := dict "backup" .Values.backup.credentialsSecret "restore" $restore.identitySecret }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "bifrust.selector" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.persistence.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources: {requests: {storage: {{ .Values.persistence.size }}}}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-restore
  namespace: {{ .Release.Namespace | quote }}
  {{- with $section }}
  annotations: {bifrust/config: {{ toJson . }}}
  {{- end }}
  {{- with .Values.podLabels }}
  labels: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext: {{- include "bifrust.podSecurityContext" .Values | nindent 4 }}
  {{- range $key := list "serviceAccountName" "nodeSelector" "tolerations" "affinity" }}
  {{- with get $.Values $key }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- with .Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  containers:
    - name: restore
      image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - restore
        {{- if eq $restore.from "newest" }}
        - {{ printf "--from=%s" (required "restore.from=newest needs backup.target" .Values.backup.target) | quote }}
        - --newest
        {{- else }}
        - {{ printf "--from=%s" $restore.from | quote }}
        {{- end }}
        {{- with $restore.cluster }}
        - --cluster={{ . }}
        {{- end }}
        {{- if $restore.allTopics }}
        - --all-topics
        {{- end }}
        {{- if $restore.identitySecret }}
        - --identity=/run/bifrust/restore/identity
        {{- end }}
      env:
        - {name: BIFRUST__DATA, value: /var/lib/bifrust/data}
        {{- include "bifrust.backupEnv" .Values | indent 8 }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- if eq $restore.from "-" }}
      stdin: true
      stdinOnce: true
      {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      resources: {{- toYaml .Values.resources | nindent 8 }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/bifrust}
        {{- if $section }}
        - {name: config, mountPath: /etc/bifrust, readOnly: true}
        {{- end }}
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - {name: {{ $volume }}, mountPath: /run/bifrust/{{ $volume }}, readOnly: true}
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-{{ $name }}-0}}
    {{- if $section }}
    - name: config
      downwardAPI: {items: [{path: bifrust.toml, fieldRef: {fieldPath: "metadata.annotations['bifrust/config']"}}]}
    {{- end }}
    {{- range $volume, $secret := $secrets }}
    {{- if $secret }}
    - name: {{ $volume }}
      secret: {secretName: {{ quote $secret }}, defaultMode: 288} # 0440, for fsGroup
    {{- end }}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
