{{/* The template of the pods. Each change of it starts a rollout. */}}
{{- define "vaylix.pod" -}}
metadata:
  labels:
    {{- merge (include "vaylix.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  annotations:
    {{- merge (dict "kubectl.kubernetes.io/default-container" "vaylix") .Values.podAnnotations | toYaml | nindent 4 }}
spec:
  # On SIGTERM a leader transfers leadership, and every node takes a snapshot.
  terminationGracePeriodSeconds: 120
  automountServiceAccountToken: false
  # A service named vaylix would set VAYLIX_PORT to a URL.
  enableServiceLinks: false
  {{- with .Values.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  {{- range $field := list "nodeSelector" "affinity" "tolerations" }}
  {{- with get $.Values $field }}
  {{ $field }}:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  securityContext:
    runAsNonRoot: true
    {{- if not .Values.assignedIds }}
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    {{- end }}
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  topologySpreadConstraints:
    {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
    - maxSkew: 1
      topologyKey: {{ . }}
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- include "vaylix.selector" $ | nindent 10 }}
    {{- end }}
  containers:
    - name: vaylix
      image: {{ required "name the image: --set image=REGISTRY/vaylix:TAG" .Values.image | quote }}
      imagePullPolicy: {{ .Values.imagePullPolicy }}
      args:
        - vaylix
        # [::] takes IPv4 and IPv6. Options override the variables, and cannot collide with an entry of extraEnv.
        - --bind=[::]
        - --admin-bind=[::]
        - --metrics-bind=[::]:9176
        {{- if .Values.etcd.enabled }}
        - --etcd-bind=[::]
        {{- end }}
        {{- if .Values.flags.enabled }}
        - --flags-bind=[::]
        {{- end }}
        # The variable of this option takes only one file.
        {{- range .Values.clusterSecretKeys }}
        - --cluster-secret-file=/run/vaylix/{{ . }}
        {{- end }}
      ports:
        {{- range $name, $port := include "vaylix.ports" . | fromYaml }}
        - { name: {{ $name }}, containerPort: {{ $port }} }
        {{- end }}
        - { name: metrics, containerPort: 9176 }
      env:
        {{- include "vaylix.environment" . | nindent 8 }}
        {{- include "vaylix.settings" . | trim | nindent 8 }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      # The replay of a large log may take half an hour.
      startupProbe:
        httpGet: { path: /startupz, port: metrics }
        periodSeconds: 5
        failureThreshold: 360
      # This probe asks neither the disk nor other nodes: restarts do not help a cluster without a majority.
      livenessProbe:
        httpGet: { path: /livez, port: metrics }
        periodSeconds: 10
        timeoutSeconds: 3
        failureThreshold: 3
      readinessProbe:
        httpGet: { path: /readyz, port: metrics }
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 2
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - { name: data, mountPath: /var/lib/vaylix }
        - { name: tmp, mountPath: /tmp }
        - { name: secret, mountPath: /run/vaylix, readOnly: true }
        - { name: founding, mountPath: /run/vaylix-founding, readOnly: true }
        {{- if include "vaylix.tlsSecret" . }}
        - { name: tls, mountPath: /run/vaylix-tls, readOnly: true }
        {{- end }}
        {{- if .Values.kek.secret }}
        - { name: kek, mountPath: /run/vaylix-kek, readOnly: true }
        {{- end }}
        {{- if .Values.archive.secret }}
        - { name: archive-secret, mountPath: /run/vaylix-archive, readOnly: true }
        {{- end }}
        {{- if .Values.archive.volumeClaim }}
        - { name: archive, mountPath: /mnt/archive }
        {{- end }}
  volumes:
    # `vaylixctl backup save -` checks the backup in a temporary file.
    - name: tmp
      emptyDir: {}
    - name: founding
      configMap: { name: {{ .Release.Name }}-founding, optional: true }
    - name: secret
      secret:
        secretName: {{ include "vaylix.secret" . | quote }}
        defaultMode: 0440
        items:
          {{- range .Values.clusterSecretKeys }}
          - { key: {{ . }}, path: {{ . }} }
          {{- end }}
    {{- with include "vaylix.tlsSecret" . }}
    - name: tls
      secret: { secretName: {{ quote . }}, defaultMode: 0440 }
    {{- end }}
    {{- with .Values.kek.secret }}
    - name: kek
      secret:
        secretName: {{ quote . }}
        defaultMode: 0440
        items:
          - { key: kek, path: kek }
    {{- end }}
    {{- with .Values.archive.secret }}
    - name: archive-secret
      secret: { secretName: {{ quote . }}, defaultMode: 0440 }
    {{- end }}
    {{- with .Values.archive.volumeClaim }}
    - name: archive
      persistentVolumeClaim: { claimName: {{ quote . }} }
    {{- end }}
{{- end }}

{{/* Comments and layout do not change this digest. */}}
{{- define "vaylix.podDigest" -}}
{{ include "vaylix.pod" . | fromYaml | toJson | sha256sum }}
{{- end }}
