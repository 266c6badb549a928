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
            - { name: VAYLIX_FLAGS_PORT, value: "8015" }
            - { name: VAYLIX_FLAGS_BIND, value: "[::]" }
          ports:
            - { name: flags, containerPort: 8015 }
---
apiVersion: v1
kind: Service
metadata:
  name: vaylix
spec:
  ports:
    - { name: flags, port: 8015, targetPort: flags }
---
# Nodes evaluate flags without a quorum, and only this Service lists pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: vaylix-nodes
spec:
  ports:
    - { name: flags, port: 8015, targetPort: flags }
