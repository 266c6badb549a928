apiVersion: v1
kind: ServiceAccount
metadata:
  name: vaylix
automountServiceAccountToken: false
---
# Allows changes to the listed pods only. Kubernetes RBAC cannot restrict access to one label, or to the caller's own pod.
# The list covers nine nodes. For a larger cluster, add the names of the other pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: vaylix-leader-label
rules:
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [vaylix-0, vaylix-1, vaylix-2, vaylix-3, vaylix-4, vaylix-5, vaylix-6, vaylix-7, vaylix-8]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: vaylix-leader-label
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: vaylix-leader-label
subjects:
  - kind: ServiceAccount
    name: vaylix
