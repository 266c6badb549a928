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
            # Kustomize moves these variables to the front, and Kubernetes expands only earlier ones. So the first four are listed again.
            - name: VAYLIX_NODE_ID
            - name: POD_NAMESPACE
            - name: SERVICE
            - name: NODES_SERVICE
            - { name: VAYLIX_TLS_AUTO, value: "true" }
            - name: VAYLIX_TLS_NAME
              value: $(VAYLIX_NODE_ID).$(NODES_SERVICE),$(SERVICE),$(SERVICE).$(POD_NAMESPACE).svc,$(NODES_SERVICE),$(NODES_SERVICE).$(POD_NAMESPACE).svc,$(SERVICE)-leader,$(SERVICE)-leader.$(POD_NAMESPACE).svc
            # For vaylixctl and vaylix-client in the pod.
            - { name: VAYLIX_URL, value: "vaylixs://$(VAYLIX_NODE_ID).$(NODES_SERVICE),$(SERVICE)" }
            - { name: VAYLIX_TLS_CA_CERT, value: /var/lib/vaylix/ca.pem }
          startupProbe:
            httpGet: { scheme: HTTPS }
          livenessProbe:
            httpGet: { scheme: HTTPS }
          readinessProbe:
            httpGet: { scheme: HTTPS }
