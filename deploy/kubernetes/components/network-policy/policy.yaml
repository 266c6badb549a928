apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: vaylix
  labels: &labels
    app.kubernetes.io/name: vaylix
spec:
  podSelector:
    matchLabels: *labels
  policyTypes: [Ingress]
  ingress:
    # This rule also covers traffic between nodes. Listing a port that the pods do not expose has no effect.
    - from:
        - podSelector: {}
      ports: [{ port: vtp }, { port: admin }, { port: etcd }, { port: flags }]
    # The metrics port is unauthenticated.
    - from:
        - namespaceSelector: {}
          podSelector:
            matchExpressions:
              - { key: app.kubernetes.io/name, operator: In, values: [prometheus] }
      ports: [{ port: metrics }]
