apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: vaylix
spec:
  template:
    spec:
      containers:
        - name: vaylix
          env:
            - { name: VAYLIX_CLUSTER_JOIN, value: "true" }
