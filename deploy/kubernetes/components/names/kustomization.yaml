# Makes the addresses of the nodes follow namePrefix and nameSuffix.
#
# Kustomize cannot rename a part of a value. So it renames annotations, from which Kubernetes builds the addresses.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configurations:
  - references.yaml
patches:
  - path: patch.yaml
