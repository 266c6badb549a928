# etcd's API on port 2379 of the service vaylix and of each node. docs/etcd.md is about its clients.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
