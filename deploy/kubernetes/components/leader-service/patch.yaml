apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: vaylix
spec:
  template:
    spec:
      serviceAccountName: vaylix
      containers:
        # Asks the node beside it whether it leads, and keeps the pod's label so. It alone has a token of Kubernetes.
        - name: leader-label
          image: docker.io/library/python:3.15-alpine
          command: [python3, /opt/leader-label/leader_label.py]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: NODE_URL
              value: http://127.0.0.1:9174
            - name: API_URL
              value: https://kubernetes.default.svc
            - name: CREDENTIALS
              value: /run/kubernetes
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { memory: 64Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: leader-label, mountPath: /opt/leader-label, readOnly: true }
            - { name: kubernetes, mountPath: /run/kubernetes, readOnly: true }
      volumes:
        - name: leader-label
          configMap:
            name: vaylix-leader-label
        - name: kubernetes
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 3600 }
              - configMap:
                  name: kube-root-ca.crt
                  items:
                    - { key: ca.crt, path: ca.crt }
