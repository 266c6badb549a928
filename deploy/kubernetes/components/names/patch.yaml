apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: vaylix
spec:
  template:
    metadata:
      annotations:
        # The StatefulSet has the name of this service.
        vaylix-service: vaylix
        vaylix-nodes-service: vaylix-nodes
    spec:
      containers:
        - name: vaylix
          # Kustomize moves these variables to the front, and Kubernetes expands only earlier ones. So the first two are listed again.
          env:
            - name: VAYLIX_NODE_ID
            - name: POD_NAMESPACE
            - name: SERVICE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.annotations['vaylix-service']
            - name: NODES_SERVICE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.annotations['vaylix-nodes-service']
            - name: NODES
              value: $(NODES_SERVICE).$(POD_NAMESPACE).svc
            - name: VAYLIX_CLUSTER_PEERS
              value: $(SERVICE)-0@$(SERVICE)-0.$(NODES):9173,$(SERVICE)-1@$(SERVICE)-1.$(NODES):9173,$(SERVICE)-2@$(SERVICE)-2.$(NODES):9173
            - name: VAYLIX_REPLICATION_ADVERTISE_ADDR
              value: $(VAYLIX_NODE_ID).$(NODES):9173
