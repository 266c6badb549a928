# Rotates the key of the archive. List it after ../archive.
#
# The secret vaylix-archive also has second-key. `key` encrypts, and both decrypt.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
