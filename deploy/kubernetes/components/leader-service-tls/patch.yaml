apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: vaylix
spec:
  template:
    spec:
      containers:
        - name: leader-label
          env:
            - { name: NODE_URL, value: "https://127.0.0.1:9174" }
