# Gives each node a DNS name, such as vaylix-0.vaylix-nodes. Nodes are published before they are ready, so that they can find each other.
apiVersion: v1
kind: Service
metadata:
  name: vaylix-nodes
  labels: &labels
    app.kubernetes.io/name: vaylix
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - { name: vtp, port: 9173, targetPort: vtp }
    - { name: admin, port: 9174, targetPort: admin }
    - { name: metrics, port: 9176, targetPort: metrics }
---
# Routes to all ready nodes, for reads, administration and initial connections. Clients whose URL lists all nodes
# (vaylix://vaylix-0.vaylix-nodes,vaylix-1.vaylix-nodes,vaylix-2.vaylix-nodes) find the leader automatically.
apiVersion: v1
kind: Service
metadata:
  name: vaylix
  labels: &labels
    app.kubernetes.io/name: vaylix
spec:
  selector: *labels
  ports:
    - { name: vtp, port: 9173, targetPort: vtp }
    - { name: admin, port: 9174, targetPort: admin }
