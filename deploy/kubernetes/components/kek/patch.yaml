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
            - { name: VAYLIX_KEK_FILE, value: /run/vaylix-kek/kek }
          volumeMounts:
            - { name: kek, mountPath: /run/vaylix-kek, readOnly: true }
      volumes:
        - name: kek
          secret:
            secretName: vaylix-kek
            defaultMode: 0440
            items:
              - { key: kek, path: kek }
