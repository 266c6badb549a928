# The base with an archive that has two keys, and nothing else. To combine features, use ../cluster.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../archive
components:
  - ../components/archive-two-keys
