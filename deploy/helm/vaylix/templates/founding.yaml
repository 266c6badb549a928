{{- if include "vaylix.founds" . }}
# Pods with empty volumes found a cluster only while this exists.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-founding
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "vaylix.labels" . | nindent 4 }}
data:
  new-cluster: ""
{{- end }}
