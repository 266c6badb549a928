# Adds the vaylix-leader Service, for nodes with TLS.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
  - ../leader-service
patches:
  - path: patch.yaml
