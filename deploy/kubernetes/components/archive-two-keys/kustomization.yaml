# Rotates the archive's encryption key. List this component after ../archive.
#
# The vaylix-archive Secret must also contain `second-key`. `key` encrypts new data, and both keys can decrypt.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
