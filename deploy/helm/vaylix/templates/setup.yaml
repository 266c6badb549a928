{{- if and (include "vaylix.usesSetupJob" .) (or (not .Values.existingSecret) (not (kindIs "bool" .Values.newCluster))) }}
{{- $name := printf "%s-setup" .Release.Name }}
# The Job adds a key once a pod is ready. A sync keeps keys that it has not written.
apiVersion: v1
kind: ConfigMap
{{ include "vaylix.metadata" (list . (print .Release.Name "-bootstrapped")) }}
---
apiVersion: v1
kind: ServiceAccount
{{ include "vaylix.metadata" (list . $name) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "vaylix.metadata" (list . $name) }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: ["{{ .Release.Name }}"], verbs: [get] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [{{ .Release.Name }}-bootstrapped], verbs: [get, patch] }
  {{- if not .Values.existingSecret }}
  - { apiGroups: [""], resources: [secrets], resourceNames: ["{{ .Release.Name }}"], verbs: [get, create, patch] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "vaylix.metadata" (list . $name) }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }} }]
---
{{- $spec := include "vaylix.setupJob" . | fromYaml }}
# A Job cannot be changed, so its name has a digest. It stays after it has finished, or each sync would run it again.
apiVersion: batch/v1
kind: Job
{{ include "vaylix.metadata" (list . (printf "%s-%s" (trunc 54 $name) (toJson $spec | sha256sum | trunc 8))) }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}

{{- define "vaylix.setupJob" -}}
template:
  metadata:
    labels: {{ merge (dict "app.kubernetes.io/name" "vaylix-setup") .Values.podLabels | toJson }}
  spec:
    serviceAccountName: {{ .Release.Name }}-setup
    restartPolicy: OnFailure
    terminationGracePeriodSeconds: 1
    {{- include "vaylix.podSettings" . | nindent 4 }}
    containers:
      - name: setup
        image: {{ quote .Values.image }}
        imagePullPolicy: {{ .Values.imagePullPolicy }}
        args:
          - kubernetes-setup
          - {{ quote .Release.Name }}
          {{- if not .Values.existingSecret }}
          - {{ printf "--user=%s" .Values.user | quote }}
          - --cluster-secret-keys={{ join "," .Values.clusterSecretKeys }}
          {{- end }}
        resources: { requests: { cpu: 10m, memory: 16Mi }, limits: { cpu: 250m, memory: 64Mi } }
        securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
{{- end }}
