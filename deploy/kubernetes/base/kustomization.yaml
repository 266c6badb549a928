# Three nodes without TLS. ../cluster builds on it, and docs/kubernetes.md has the steps.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
  - setup.yaml
configurations:
  - references.yaml
images:
  - name: vaylix
    newName: registry.example.com/vaylix
    newTag: 0.20.0
