# Three nodes: kubectl apply -k deploy/kubernetes/base. docs/deployment.md says what has to be there before.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
images:
  - name: vaylix
    newName: registry.example.com/vaylix
    newTag: 0.13.0
