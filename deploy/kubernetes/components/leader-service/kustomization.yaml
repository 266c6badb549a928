# The service vaylix-leader, for clients that take one address only. With TLS, list ../leader-service-tls instead.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - service.yaml
  - rights.yaml
patches:
  - path: patch.yaml
configMapGenerator:
  - name: vaylix-leader-label
    files:
      - leader_label.py
