apiVersion: v1
kind: ServiceAccount
metadata:
  name: vaylix
automountServiceAccountToken: false
---
# To change these pods, and no others: Kubernetes can restrict it neither to a label nor to a pod's own. There are names for nine
# nodes, however many run; a larger cluster needs those of its further pods here.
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
