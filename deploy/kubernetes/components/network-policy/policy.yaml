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
    # The nodes are among these pods. A port that the pods do not have admits nothing.
    - from:
        - podSelector: {}
      ports: [{ port: vtp }, { port: admin }, { port: etcd }, { port: flags }]
    # The metrics need no login.
    - from:
        - namespaceSelector: {}
          podSelector:
            matchExpressions:
              - { key: app.kubernetes.io/name, operator: In, values: [prometheus] }
      ports: [{ port: metrics }]
