{{/* The time that a node has to stop after its drain. */}}
{{- define "bifrust.stopSeconds" }}10{{ end -}}

{{/* The longest time from the deletion of a pod to its end. Gets the values of a group. */}}
{{- define "bifrust.graceSeconds" -}}
{{- add .drain.timeoutSeconds (include "bifrust.stopSeconds" .) 10 -}}
{{- end -}}

{{/* Gets the values. OpenShift gives each namespace its own ids, and refuses pods that ask for others. */}}
{{- define "bifrust.podSecurityContext" -}}
{{- if .openShift -}}
{{- omit (.podSecurityContext | default dict) "runAsUser" "runAsGroup" "fsGroup" | toYaml -}}
{{- else -}}
{{- toYaml .podSecurityContext -}}
{{- end -}}
{{- end -}}

{{/* The template of the pods of a `group`. `Values` are those of the group. */}}
{{- define "bifrust.pod" -}}
{{- $name := include "bifrust.name" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 -}}
{{- $hasClients := has "mqtt" .group.roles -}}
{{- $listeners := include "bifrust.listeners" . | fromYaml -}}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.api.tlsSecret) }}
    metadata:
      labels:
        {{- include "bifrust.selector" . | nindent 8 }}
        {{- with .group.id }}
        bifrust/group: {{ quote . }}
        {{- end }}
        bifrust/mqtt: {{ quote $hasClients }}
        bifrust/data: {{ not (empty .group.data) | quote }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # Kubernetes would add a BIFRUST_* variable for each service, and the program reads variables with that prefix.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ include "bifrust.graceSeconds" .Values }}
      securityContext: {{- include "bifrust.podSecurityContext" .Values | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- range $key := list "nodeSelector" "tolerations" "topologySpreadConstraints" "affinity" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- if not .Values.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range $key, $weight := dict "kubernetes.io/hostname" 100 "topology.kubernetes.io/zone" 50 }}
            - weight: {{ $weight }}
              podAffinityTerm:
                topologyKey: {{ $key }}
                labelSelector:
                  matchLabels: {{- include "bifrust.selector" $ | nindent 20 }}
                  # Only the pods of this group count. The first nodes have no such label.
                  matchExpressions:
                    {{- with $.group.id }}
                    - {key: bifrust/group, operator: In, values: [{{ quote . }}]}
                    {{- else }}
                    - {key: bifrust/group, operator: DoesNotExist}
                    {{- end }}
            {{- end }}
      {{- end }}
      containers:
        - name: bifrust
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: BIFRUST__DATA, value: /var/lib/bifrust/data}
            - {name: BIFRUST__LIMITS__STOP_SECONDS, value: "{{ include "bifrust.stopSeconds" . }}"}
            {{- range $listener := list "tcp" "ws" "tls" "wss" }}
            - name: BIFRUST__LISTEN__{{ upper $listener }}
              value: {{ with get $listeners $listener }}"{{ $any }}:{{ . }}"{{ else }}"off"{{ end }}
            {{- end }}
            {{- if .Values.tls.secret }}
            - {name: BIFRUST__LISTEN__CERT, value: /run/bifrust/tls/tls.crt}
            - {name: BIFRUST__LISTEN__KEY, value: /run/bifrust/tls/tls.key}
            {{- end }}
            - {name: BIFRUST__API__ADDRESS, value: "{{ $any }}:8091"}
            {{- $hosts := list }}
            {{- range $api := list (printf "%s-api" $name) (printf "%s-api-ready" $name) }}
            {{- $hosts = concat $hosts (list $api (printf "%s.%s" $api $namespace) (printf "%s.%s.svc" $api $namespace) (printf "%s.%s.svc.cluster.local" $api $namespace)) }}
            {{- end }}
            - name: BIFRUST__API__HOSTS
              value: {{ concat $hosts .Values.api.hosts | join "," | quote }}
            {{- if .Values.api.tlsSecret }}
            - {name: BIFRUST__API__CERT, value: /run/bifrust/api-tls/tls.crt}
            - {name: BIFRUST__API__KEY, value: /run/bifrust/api-tls/tls.key}
            {{- end }}
            {{- if not (regexMatch "^0\\.[1-5]\\." (toString .Values.image.tag)) }}
            {{- if include "bifrust.metricsSecret" . }}
            - {name: BIFRUST__API__METRICS_TOKEN_FILE, value: /run/bifrust/metrics/token}
            {{- else }}
            - {name: BIFRUST__API__PUBLIC_METRICS, value: "true"}
            {{- end }}
            {{- end }}
            - {name: BIFRUST__CLUSTER__BIND, value: "{{ $any }}:8092"}
            # The kubelet writes the pod's name and address into its hosts file.
            - {name: BIFRUST__CLUSTER__ADVERTISE, value: "$(POD_NAME):8092"}
            - {name: BIFRUST__CLUSTER__SEEDS, value: "{{ $name }}-nodes:8092"}
            - {name: BIFRUST__CLUSTER__KEY_FILE, value: /run/bifrust/cluster/key}
            # Empty unless Kubernetes copies this label from the pod's node.
            - name: BIFRUST__CLUSTER__ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- if or .group.id (ne (sortAlpha .group.roles | join ",") "mqtt,store") }}
            - {name: BIFRUST__CLUSTER__ROLES, value: {{ sortAlpha .group.roles | join "," | quote }}}
            {{- end }}
            {{- if not .group.id }}
            # The first nodes form the cluster. Groups only join it, so a new group can never form a second one.
            - name: BIFRUST__CLUSTER__EXPECT
              valueFrom: {configMapKeyRef: {name: {{ $name }}, key: expect}}
            {{- end }}
            {{- with .Values.firstUser.name }}
            - {name: BIFRUST_FIRST_USER, value: {{ quote . }}}
            - {name: BIFRUST_FIRST_PASSWORD_FILE, value: /run/bifrust/first-user/password}
            {{- end }}
            {{- with include "bifrust.backupEnv" .Values }}
            {{- indent 12 . }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- range $listener, $port := ternary $listeners dict $hasClients }}
            - {name: mqtt-{{ $listener }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: api, containerPort: 8091}
            - {name: cluster-tcp, containerPort: 8092, protocol: TCP}
            - {name: cluster-udp, containerPort: 8092, protocol: UDP}
          # The HTTP port opens before the data folder, so a long recovery needs no startup probe.
          livenessProbe:
            httpGet: {path: /healthz, port: api, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 2
          # Also for a single node, whose drain ends at once: adding the hook later would restart the pod with all data.
          lifecycle:
            preStop:
              exec:
                command:
                  - /usr/bin/bifrust
                  - cluster
                  - drain
                  - --rate={{ int .Values.drain.clientsPerSecond }}
                  - --timeout={{ int .Values.drain.timeoutSeconds }}s
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          {{- $secrets := dict "cluster" (include "bifrust.clusterSecret" .) "tls" .Values.tls.secret "api-tls" .Values.api.tlsSecret }}
          {{- $_ := set $secrets "backup" (.Values.backup | default dict).credentialsSecret }}
          {{- $_ := set $secrets "metrics" (include "bifrust.metricsSecret" .) }}
          {{- if .Values.firstUser.name }}
          {{- $_ := set $secrets "first-user" (include "bifrust.firstUserSecret" .) }}
          {{- end }}
          # Whole folders, because Kubernetes renews no file that is mounted with subPath.
          volumeMounts:
            - {name: data, mountPath: /var/lib/bifrust}
            - {name: config, mountPath: /etc/bifrust, readOnly: true}
            {{- range $volume, $secret := $secrets }}
            {{- if $secret }}
            - {name: {{ $volume }}, mountPath: /run/bifrust/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if not .group.data }}
        - {name: data, emptyDir: {}}
        {{- end }}
        - name: config
          configMap:
            name: {{ include "bifrust.configName" (dict "name" $name "content" .Values.config) }}
            items: [{key: bifrust.toml, path: bifrust.toml}]
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $volume }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 288} # 0440, for fsGroup
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
