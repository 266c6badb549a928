# A continuous archive in S3: kubectl apply -k deploy/kubernetes/archive. docs/recovery.md is about restores.
#
# The secret vaylix-archive has location, key and credentials; docs/deployment.md says how to make it.
# With ../tls here, SSL_CERT_FILE replaces the authorities of the system: then also set VAYLIX_ARCHIVE_CA_CERT, for AWS to
# /etc/ssl/certs/ca-certificates.crt.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
patches:
  - path: patch.yaml
