# As ../archive, for a rotation of its key: kubectl apply -k deploy/kubernetes/archive-two-keys
#
# The secret vaylix-archive also has second-key. `key` encrypts, and both decrypt. docs/deployment.md has the steps.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../archive
patches:
  - path: patch.yaml
