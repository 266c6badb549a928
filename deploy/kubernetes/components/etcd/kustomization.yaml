# Serves the etcd API on port 2379 of the vaylix Service and of each node. See docs/etcd.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
