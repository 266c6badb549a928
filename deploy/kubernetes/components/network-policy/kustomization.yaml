# Admits clients of the same namespace, and Prometheus to the metrics. A further NetworkPolicy can admit more.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - policy.yaml
