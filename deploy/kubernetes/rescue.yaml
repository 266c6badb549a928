# Serves a copy of one surviving volume, so that you can save a backup. docs/reference/kubernetes.md has the steps.
# Set the image and the claim, and the names of the Secrets if yours differ. On OpenShift, remove the three ids.
apiVersion: v1
kind: Pod
metadata:
  name: vaylix-rescue
  annotations:
    kubectl.kubernetes.io/default-container: vaylix
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  # A service named vaylix would set VAYLIX_PORT to a URL.
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  volumes:
    - name: survivor
      persistentVolumeClaim: { claimName: data-vaylix-0 }
    - name: tmp
      emptyDir: {}
  initContainers:
    # `kubectl logs vaylix-rescue -c restore` shows the time of the last change that the volume has.
    - name: restore
      image: &image REGISTRY/vaylix:TAG
      args:
        - vaylix
        - pitr
        - restore
        - --source-dir=/var/lib/vaylix
        - --target-dir=/tmp/data
        # A time in the future selects the newest state, also if the log's clock was ahead.
        - --to-time=2200-01-01T00:00:00Z
      env:
        - &kek
          name: VAYLIX_KEK
          valueFrom:
            secretKeyRef: { name: vaylix-kek, key: kek, optional: true }
      securityContext: &restricted
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - { name: survivor, mountPath: /var/lib/vaylix }
        - { name: tmp, mountPath: /tmp }
  containers:
    - name: vaylix
      image: *image
      env:
        - *kek
        - { name: VAYLIX_DATA_DIR, value: /tmp/data }
        # This server has no TLS, so only `kubectl exec` may reach it.
        - { name: VAYLIX_BIND, value: 127.0.0.1 }
        - { name: VAYLIX_ADMIN_BIND, value: 127.0.0.1 }
        - name: VAYLIX_USER
          valueFrom:
            secretKeyRef: { name: vaylix, key: user }
        - name: VAYLIX_PASSWORD
          valueFrom:
            secretKeyRef: { name: vaylix, key: password }
      readinessProbe:
        exec:
          command: [vaylixctl, health]
        periodSeconds: 2
        timeoutSeconds: 5
      securityContext: *restricted
      volumeMounts:
        - { name: tmp, mountPath: /tmp }
