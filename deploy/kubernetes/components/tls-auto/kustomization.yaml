# TLS without certificate files: the nodes derive their CA from the cluster secret. List either this or ../tls.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
  - ../names
patches:
  - path: patch.yaml
