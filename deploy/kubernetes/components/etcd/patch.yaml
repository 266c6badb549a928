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
            - { name: VAYLIX_ETCD_PORT, value: "2379" }
            - { name: VAYLIX_ETCD_BIND, value: "[::]" }
          ports:
            - { name: etcd, containerPort: 2379 }
---
apiVersion: v1
kind: Service
metadata:
  name: vaylix
spec:
  ports:
    - { name: etcd, port: 2379, targetPort: etcd }
---
apiVersion: v1
kind: Service
metadata:
  name: vaylix-nodes
spec:
  ports:
    - { name: etcd, port: 2379, targetPort: etcd }
