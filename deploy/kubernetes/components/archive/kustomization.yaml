# A continuous archive in S3. The secret vaylix-archive has location, key and credentials. docs/recovery.md is about restores.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
