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
            - { name: VAYLIX_ARCHIVE_KEY_FILE, value: "/run/vaylix-archive/key,/run/vaylix-archive/second-key" }
      volumes:
        - name: archive
          secret:
            items:
              - { key: key, path: key }
              - { key: second-key, path: second-key }
              - { key: credentials, path: credentials }
