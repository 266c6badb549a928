# The base with TLS, and nothing else. To combine features, use ../cluster.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
components:
  - ../components/tls
# Images before release 0.13 do not support VAYLIX_TLS_CA. SSL_CERT_FILE replaces the system trust store, including for S3.
patches:
  - target: { kind: StatefulSet, name: vaylix }
    patch: |
      - { op: test, path: /spec/template/spec/containers/0/env/3/name, value: VAYLIX_TLS_CA }
      - { op: replace, path: /spec/template/spec/containers/0/env/3/name, value: SSL_CERT_FILE }
      - { op: test, path: /spec/template/spec/containers/0/env/4/name, value: VAYLIX_TLS_CA_CERT }
      - { op: remove, path: /spec/template/spec/containers/0/env/4 }
