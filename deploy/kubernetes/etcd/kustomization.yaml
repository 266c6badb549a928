# etcd's API on port 2379, with TLS: kubectl apply -k deploy/kubernetes/etcd. docs/etcd.md is about its clients.
#
# They reach https://vaylix:2379, or each node by its name. Without TLS, name ../base here.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../tls
patches:
  - path: patch.yaml
