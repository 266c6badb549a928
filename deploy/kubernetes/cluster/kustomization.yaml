# Your cluster. Make every change here, then: kubectl apply -k deploy/kubernetes/cluster. docs/kubernetes.md has the steps.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
components:
  - ../components/names
  - ../components/join
  - ../components/network-policy
  - ../components/tls-auto
  # - ../components/kek
  # - ../components/archive
  # - ../components/etcd
  # - ../components/flags
  # - ../components/leader-service-tls
images:
  # `name` is the placeholder of the base. Put your image into the other two fields.
  - name: registry.example.com/vaylix
    newName: registry.example.com/vaylix
    newTag: 0.15.0
replicas:
  - name: vaylix
    count: 3
