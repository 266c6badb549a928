# Selects the ready pod with the leader label. A leader that loses quorum is not ready, and a former leader removes its label.
apiVersion: v1
kind: Service
metadata:
  name: vaylix-leader
  labels:
    app.kubernetes.io/name: vaylix
spec:
  selector:
    app.kubernetes.io/name: vaylix
    vaylix-role: leader
  ports:
    - { name: vtp, port: 9173, targetPort: vtp }
    - { name: admin, port: 9174, targetPort: admin }
