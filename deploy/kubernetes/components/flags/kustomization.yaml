# The listener for feature flags on port 8015 of the service vaylix. docs/flags.md is about its clients.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
