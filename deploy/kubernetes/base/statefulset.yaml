apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: vaylix
  labels: &labels
    app.kubernetes.io/name: vaylix
spec:
  serviceName: vaylix-nodes
  replicas: 3
  # Bootstrap requires all three initial members to be running. With this policy, a rollout ignores broken pods with lower numbers.
  podManagementPolicy: Parallel
  # A node that is ready must stay so for a moment before the next one is replaced.
  minReadySeconds: 10
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
      annotations:
        # Whom `kubectl logs` and `kubectl exec` mean, also where another container is beside it.
        kubectl.kubernetes.io/default-container: vaylix
    spec:
      # VAYLIX_SHUTDOWN_WAIT_SECONDS, and two minutes to transfer leadership and take a snapshot. Keep it shorter than the
      # node pool's drain deadline, or Karpenter ignores the disruption budget.
      terminationGracePeriodSeconds: 43320
      # It asks nothing of Kubernetes.
      automountServiceAccountToken: false
      # Kubernetes would set VAYLIX_PORT to something like tcp://10.0.0.1:9173, after the service of that name.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Each on a machine of its own, and in a zone of its own, as far as there are some.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
      containers:
        - name: vaylix
          image: vaylix
          ports:
            - { name: vtp, containerPort: 9173 }
            - { name: admin, containerPort: 9174 }
            - { name: metrics, containerPort: 9176 }
          env:
            - name: VAYLIX_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Clients learn these names. Without the namespace, they would lead into the cluster of the client's own.
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: VAYLIX_CLUSTER_PEERS
              value: vaylix-0@vaylix-0.vaylix-nodes.$(POD_NAMESPACE).svc:9173,vaylix-1@vaylix-1.vaylix-nodes.$(POD_NAMESPACE).svc:9173,vaylix-2@vaylix-2.vaylix-nodes.$(POD_NAMESPACE).svc:9173
            # Also for pods that the list does not have, when there are more replicas.
            - name: VAYLIX_REPLICATION_ADVERTISE_ADDR
              value: $(VAYLIX_NODE_ID).vaylix-nodes.$(POD_NAMESPACE).svc:9173
            - name: VAYLIX_CLUSTER_SECRET_FILE
              value: /run/vaylix/cluster-secret
            - name: VAYLIX_CLUSTER_BOOTSTRAP_FILE
              value: /run/vaylix-founding/new-cluster
            - name: VAYLIX_USER
              valueFrom:
                secretKeyRef: { name: vaylix, key: user }
            - name: VAYLIX_PASSWORD
              valueFrom:
                secretKeyRef: { name: vaylix, key: password }
            # A pod that the quorum needs keeps serving after it is deleted. Change terminationGracePeriodSeconds with this value.
            - name: VAYLIX_SHUTDOWN_WAIT_SECONDS
              value: "43200"
            # [::] takes IPv4 and IPv6.
            - name: VAYLIX_METRICS_BIND
              value: "[::]:9176"
            - name: VAYLIX_LOG_FORMAT
              value: json
          # Going through a large log takes its time; half an hour here.
          startupProbe:
            httpGet: { path: /startupz, port: admin }
            periodSeconds: 5
            failureThreshold: 360
            terminationGracePeriodSeconds: 120
          # It asks neither disk nor other nodes: a cluster without a majority is not helped by restarts.
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
            terminationGracePeriodSeconds: 120
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            # The state is in memory, and twice for a moment while a restore replaces it.
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/vaylix }
            - { name: tmp, mountPath: /tmp }
            - { name: secret, mountPath: /run/vaylix, readOnly: true }
            - { name: bootstrap, mountPath: /run/vaylix-founding, readOnly: true }
      volumes:
        # See setup.yaml.
        - name: bootstrap
          projected:
            sources:
              - configMap: { name: vaylix-founding, optional: true }
              - configMap: { name: vaylix-bootstrapped }
        # `vaylixctl backup save -` checks the backup in a temporary file.
        - name: tmp
          emptyDir: {}
        - name: secret
          secret:
            secretName: vaylix
            defaultMode: 0440
            items:
              - { key: cluster-secret, path: cluster-secret }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 32Gi
