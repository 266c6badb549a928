# Pods with empty volumes bootstrap a cluster only while they have this file, and until the setup pod disables it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: vaylix-founding
data:
  new-cluster: ""
---
# The setup pod adds a key once a server is ready. `kubectl apply` keeps keys that it has not written.
apiVersion: v1
kind: ConfigMap
metadata:
  name: vaylix-bootstrapped
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: vaylix-setup
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: vaylix-setup
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [vaylix], verbs: [get] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [vaylix-bootstrapped], verbs: [get, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: vaylix-setup
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: vaylix-setup }
subjects: [{ kind: ServiceAccount, name: vaylix-setup }]
---
# Not a Job, because Kubernetes would refuse each later change of its image.
apiVersion: v1
kind: Pod
metadata:
  name: vaylix-setup
  labels:
    app.kubernetes.io/name: vaylix-setup
    vaylix-setup: "true"
spec:
  serviceAccountName: vaylix-setup
  automountServiceAccountToken: false
  enableServiceLinks: false
  restartPolicy: OnFailure
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: setup
      image: vaylix
      args: [kubernetes-setup, vaylix, --record, vaylix-bootstrapped]
      resources:
        requests: { cpu: 10m, memory: 16Mi }
        limits: { cpu: 250m, memory: 64Mi }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - { name: kubernetes, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
  volumes:
    - name: kubernetes
      projected:
        sources:
          - serviceAccountToken: { path: token }
          - configMap: { name: kube-root-ca.crt }
          - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
