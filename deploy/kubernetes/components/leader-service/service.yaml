# The pod that has the label and is ready. A leader that lost its majority is not ready; one that was replaced takes its label away.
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
