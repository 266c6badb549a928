# Allows clients in the same namespace to connect, and Prometheus to scrape metrics. Add a NetworkPolicy to allow more.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - policy.yaml
