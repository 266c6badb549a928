# Encrypts each volume's keyring with the key-encryption key (`kek` in the vaylix-kek Secret). A node does not start if its
# volume was written without that key.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
