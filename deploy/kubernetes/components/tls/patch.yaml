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
            - { name: VAYLIX_SSL, value: "true" }
            - { name: VAYLIX_TLS_CERT, value: /run/vaylix-tls/tls.crt }
            - { name: VAYLIX_TLS_KEY, value: /run/vaylix-tls/tls.key }
            # Whom nodes trust. Clients need no certificate.
            - { name: VAYLIX_TLS_CA, value: /run/vaylix-tls/ca.crt }
            # Whom vaylixctl and vaylix-client trust in the pod.
            - { name: VAYLIX_TLS_CA_CERT, value: /run/vaylix-tls/ca.crt }
          startupProbe:
            httpGet: { scheme: HTTPS }
          livenessProbe:
            httpGet: { scheme: HTTPS }
          readinessProbe:
            httpGet: { scheme: HTTPS }
          volumeMounts:
            - { name: tls, mountPath: /run/vaylix-tls, readOnly: true }
      volumes:
        - name: tls
          secret:
            secretName: vaylix-tls
            defaultMode: 0440
