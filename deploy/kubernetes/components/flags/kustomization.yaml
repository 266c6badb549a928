# Serves feature flags on port 8015 of the vaylix and vaylix-nodes Services. See docs/flags.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
