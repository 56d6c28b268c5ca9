# The KMS plugin as a static pod on each control plane host: docs/protocols/kubernetes.md.
apiVersion: v1
kind: Pod
metadata:
  name: claviger-kms-plugin
  namespace: kube-system
spec:
  # The pod network may need the apiserver, which needs this pod.
  hostNetwork: true
  priorityClassName: system-node-critical
  containers:
    - name: plugin
      image: registry.example.org/claviger:0.6.0
      command:
        - /usr/bin/claviger-kms-plugin
        - --socket=/run/claviger-kms/kms.sock
        - --key=tenants/kubernetes/keys/etcd
        - --context=cluster=production
        - --addr=node1.example.org:7001,node2.example.org:7001,node3.example.org:7001
        - --tls-ca=/etc/claviger-kms/ca.crt
        - --tls-cert=/etc/claviger-kms/kubernetes.crt
        - --tls-key=/etc/claviger-kms/kubernetes.key
      resources:
        requests: { cpu: 10m, memory: 32Mi }
      securityContext:
        # The user of kube-apiserver: no other can connect to the socket.
        runAsUser: 0
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
        seccompProfile: { type: RuntimeDefault }
      volumeMounts:
        - { name: socket, mountPath: /run/claviger-kms }
        - { name: tls, mountPath: /etc/claviger-kms, readOnly: true }
  volumes:
    - { name: socket, hostPath: { path: /run/claviger-kms, type: DirectoryOrCreate } }
    - { name: tls, hostPath: { path: /etc/claviger-kms, type: Directory } }
