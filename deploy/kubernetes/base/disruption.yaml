# Evict one pod at a time, so that the cluster keeps its quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: vaylix
  labels: &labels
    app.kubernetes.io/name: vaylix
spec:
  maxUnavailable: 1
  # Otherwise a node that is broken could keep its machine from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: *labels
