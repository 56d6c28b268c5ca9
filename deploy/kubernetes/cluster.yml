# What all nodes share. docs/kubernetes.md says how to begin.

# For programs: the nodes that can answer.
apiVersion: v1
kind: Service
metadata:
  name: claviger
  labels: { app: claviger }
spec:
  selector: { app: claviger }
  ports:
    - { name: callers, port: 7001 }
---
# A name for each node, such as claviger-1-0.claviger-nodes. Nodes that are not ready have one too: peers and custodians need it.
apiVersion: v1
kind: Service
metadata:
  name: claviger-nodes
  labels: { app: claviger }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: claviger }
  ports:
    - { name: callers, port: 7001 }
    - { name: peers, port: 7002 }
---
# A node that is sealed or cut off counts as unavailable. So nothing evicts the next node before the last one answers again.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: claviger
  labels: { app: claviger }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: claviger }
