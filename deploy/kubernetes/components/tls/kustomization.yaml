# TLS with the certificate in the vaylix-tls Secret, which must contain tls.crt, tls.key and ca.crt.
#
# The certificate must cover the Services and each node (vaylix-0.vaylix-nodes.NAMESPACE.svc and so on), and be valid for both
# server and client authentication. The nodes reload it when it is renewed.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
