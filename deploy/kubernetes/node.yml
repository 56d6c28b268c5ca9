# One node. NODE stands for its number: sed s/NODE/1/g node.yml | kubectl apply -f -
#
# Each node has a StatefulSet of its own, because it has its own certificates, and because a node that lost its volume is replaced
# by one with a new number.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: claviger-NODE
  labels: { app: claviger, node: "NODE" }
spec:
  replicas: 1
  serviceName: claviger-nodes
  selector:
    matchLabels: { app: claviger, node: "NODE" }
  # A node that restarts is sealed. So a change waits until an operator deletes the pod.
  updateStrategy: { type: OnDelete }
  # The volume stays when the StatefulSet goes.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  template:
    metadata:
      labels: { app: claviger, node: "NODE" }
    spec:
      # Requests end, the lead is handed over, keys are wiped.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Its group reads the keys, which root owns.
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { app: claviger } }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: claviger } }
      containers:
        - name: clavigerd
          image: registry.example.org/claviger:0.3.0
          args: [run, --config, /etc/claviger/clavigerd.toml]
          env:
            - { name: CLAVIGERD_NODE_ID, value: "NODE" }
            # For `claviger` in this container, which asks as the node itself: the probe, and `kubectl exec`.
            - { name: CLAVIGER_ADDR, value: "127.0.0.1:7001" }
            - { name: CLAVIGER_CA, value: /etc/claviger/callers-ca.pem }
            - { name: CLAVIGER_CERT, value: /etc/claviger/server.pem }
            - { name: CLAVIGER_KEY_FILE, value: /etc/claviger/server.key }
          ports:
            - { name: callers, containerPort: 7001 }
            - { name: peers, containerPort: 7002 }
          # Ready means that this node can answer. There is no liveness probe: a restart would only seal the node.
          readinessProbe:
            exec: { command: [claviger, operator, status, --ready, --deadline-ms, "1500"] }
            periodSeconds: 2
            timeoutSeconds: 4
            failureThreshold: 2
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/claviger }
            - { name: configuration, mountPath: /etc/claviger, readOnly: true }
      volumes:
        - name: configuration
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: claviger }
              - secret: { name: claviger-NODE }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
