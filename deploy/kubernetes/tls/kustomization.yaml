# TLS between clients and nodes and among the nodes: kubectl apply -k deploy/kubernetes/tls
#
# The secret vaylix-tls has tls.crt, tls.key and ca.crt; docs/deployment.md says how to make it. The certificate is for vaylix,
# vaylix-leader and each node (vaylix-0.vaylix-nodes.NAMESPACE.svc and so on), both as a server's and as a client's.
# When it is renewed, the nodes read it again.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
patches:
  - path: patch.yaml
