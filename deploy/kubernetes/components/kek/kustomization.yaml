# Encrypts the keyring on each volume with `kek` of the secret vaylix-kek. A volume that was written without it does not start.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
