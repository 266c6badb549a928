# Adds the vaylix-leader Service, for clients that accept only one address. With TLS, list ../leader-service-tls instead.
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
