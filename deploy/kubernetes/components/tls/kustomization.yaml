# TLS with the certificate in the secret vaylix-tls, which has tls.crt, tls.key and ca.crt.
#
# The certificate names the services and each node (vaylix-0.vaylix-nodes.NAMESPACE.svc and so on), and is valid for servers and
# clients. The nodes read it again when it is renewed.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
