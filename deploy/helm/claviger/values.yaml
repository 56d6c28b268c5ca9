# Every value of the chart. docs/kubernetes.md says how to install it. Unknown values are refused.

# Required. The cluster's name, which it keeps for ever, and the trust domain of its certificates.
cluster: ""
domain: ""
# The region in which the cluster is founded. It stays the same on all nodes, also in a second region.
region: main
# The operators who may initialize the cluster: `root` stands for spiffe://DOMAIN/claviger/operator/root.
founders: [root]

# For a parent chart's `condition: claviger.enabled`.
enabled: true
# Helm passes a parent chart's global values here. This chart reads none of them.
global: {}
# Replaces the release's name (RELEASE below) in the names of all resources. It cannot change after the installation.
fullnameOverride: ""

image:
  # Required. deploy/docker/Dockerfile builds the image.
  repository: ""
  # Empty: the chart's version. To pin a digest, write TAG@sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The numbers of the nodes. Each has a StatefulSet, a volume and certificates. Never use a number again after its volume is lost.
nodes: [1, 2, 3]
# Those of `nodes` that start with the join ticket in the Secret RELEASE-N-ticket.
joining: []
# Numbers that have left the cluster. An upgrade deletes a StatefulSet only if its number is here.
retired: []

# Refuses `kubectl delete` and `kubectl scale` for the nodes, their volumes and the namespace. It needs Kubernetes 1.30, and the right to
# manage ValidatingAdmissionPolicies and their bindings, which belong to no namespace.
deletionProtection: false

# Each region is a release of its own: see docs/kubernetes-regions.md. This is the name of this release's site, such as south.
location: ""
# true makes this release's nodes witnesses. It cannot change after the installation.
witness: false
# Where the nodes of all regions are reached at ports 7001 and 7002, by number, such as { "4": claviger-4.example.org }.
addresses: {}
# A Service RELEASE-N of the type LoadBalancer for each listed node, for other Kubernetes clusters. An entry holds the Service's
# `annotations` and more fields of its spec, such as { "4": { loadBalancerSourceRanges: [10.1.0.0/16] } }. The chart never deletes these Services.
nodeServices: {}

# More settings for clavigerd.toml, by section, as listed in deploy/clavigerd.example.toml. Unknown settings are refused. For example:
#   audit: { keep_bytes: 7GiB, keep_days_min: 3 }
#   hsm: { program: [/etc/unwrap/run] }
#   tls.kmip: { cert: /etc/kmip/tls.crt, key: /etc/kmip/tls.key }
#   tls.workloads: { example.org: /etc/mesh/ca.crt }
# Without audit.keep_bytes and audit.keep_days, `helm install` on new volumes limits the audit log to 70% of storage.size, but keeps at least
# 3 days. Upgrades keep that limit, and never add one. `helm template` and Argo CD use only the limits that you set here.
config: {}

# The ports for callers beside gRPC's 7001, each off while it is 0. Above 1023, because nodes do not run as root.
ports:
  kmip: 0
  transit: 0
  tokenTransit: 0
  tokenGrpc: 0
  tokenAws: 0

service:
  type: ClusterIP
  annotations: {}
  # Tells a service mesh such as Istio to pass connections through unchanged. Nodes must see the caller's own TLS handshake.
  appProtocol: tcp
  # For a load balancer. Also allow its callers in networkPolicy.callersFrom.
  externalTrafficPolicy: ""
  loadBalancerClass: ""
  loadBalancerIP: ""
  loadBalancerSourceRanges: []

# Without it, each node's files are in the Secrets RELEASE-N and RELEASE-N-key, which `claviger cert bootstrap` prepares.
certManager:
  enabled: false
  # Two different authorities, each as { name: ..., kind: Issuer }. Their Secrets must get a ca.crt, as those of CA and Vault issuers do.
  callersIssuer: {}
  peersIssuer: {}
  duration: 2160h
  clusterDomain: cluster.local
  # Further names of the nodes, such as that of a load balancer.
  dnsNames: []

# These cannot change after the installation. To grow a volume, patch its claim.
storage:
  size: 10Gi
  # Empty: the default class. Nodes sync each change, so choose solid-state disks.
  className: ""

# A million keys in use need a limit of 3Gi.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }

# The probe runs `claviger operator status --ready`, which waits up to deadlineMs for the node. On slow hosts, raise both limits.
readinessProbe: { periodSeconds: 2, timeoutSeconds: 4, failureThreshold: 2, deadlineMs: 1500 }
# How long a stopping pod keeps serving before its node gets SIGTERM. The node then drains for config.listen.drain_ms, which 0.5.0 does not.
preStopSeconds: 3

# false lets nodes share a host, which then takes the cluster down with it: only for trials.
oneNodePerHost: true
# Added to the rule of oneNodePerHost. The other pods get only its nodeAffinity.
affinity: {}
# Empty: spread the nodes over zones if possible. A constraint without a labelSelector selects the nodes.
topologySpreadConstraints: []
priorityClassName: ""

# These five apply to all pods: the nodes, the backup, the doctor and the audit feed.
nodeSelector: {}
tolerations: []
podAnnotations: {}
podLabels: {}
# Your fields are merged into the defaults below, and null removes a field. Pods need an fsGroup to read their private keys.
# podSecurityContext:
#   runAsUser: 10001
#   runAsGroup: 10001
#   fsGroup: 10001
#   runAsNonRoot: true
#   fsGroupChangePolicy: OnRootMismatch
#   seccompProfile: { type: RuntimeDefault }

# true removes the default runAsUser, runAsGroup and fsGroup, so that OpenShift can assign them.
openshift: false

# The nodes' service account, for a cloud identity that `hsm.program` uses. Without an account, the pods get no token.
serviceAccount:
  create: false
  # The default for a created account is RELEASE.
  name: ""
  annotations: {}
# The same as serviceAccount.name.
serviceAccountName: ""

# For the nodes' pods. A pod leaves the Service while any of its containers is not ready.
extraContainers: []
extraInitContainers: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Each list holds peers of a NetworkPolicy; an empty one lets nothing in. The chart's own pods always reach the nodes.
networkPolicy:
  enabled: true
  callersFrom:
    - namespaceSelector: {}
  # Add the nodes of other Kubernetes clusters here. Keep this entry: it lets a restore in another namespace notice that this cluster still runs.
  peersFrom:
    - namespaceSelector: {}
      podSelector:
        matchLabels: { app.kubernetes.io/name: claviger, app.kubernetes.io/component: node }
  metricsFrom:
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: monitoring }

# A CronJob and a Deployment. Their identity spiffe://DOMAIN/claviger/service/backup needs the role auditor.
# Its files are in the Secret RELEASE-backup.
backup:
  enabled: false
  # The identity's last part, for cert-manager. Each region needs its own, such as backup-in-south.
  identity: backup
  schedule: "17 * * * *"
  # The time between two runs of the schedule. The alert fires after three of them without a backup.
  everyMinutes: 60
  # The Deployment, which copies new keys within seconds. Turn it off if claimName is a ReadWriteOncePod claim.
  onChange: true
  # With `monitoring`, node_exporter serves the Deployment's metrics at port 7003. Empty turns that off.
  metricsImage: prom/node-exporter:v1.9.1
  # One of the two: a bucket such as s3://acme-keys/prod (deploy/runbooks/backups.md), or a claim, in which the release gets a folder.
  to: ""
  claimName: ""
  # Required: the lineage that `claviger operator init` has printed.
  lineage: ""
  # Add --instance-identity to use the identity of the service account.
  args: [--keep, 48h, --keep-daily, 35d, --old-shares, 7d]
  # A Secret whose entries become variables, such as AWS_REGION and AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # As for the nodes. The default name is RELEASE-backup.
  serviceAccount: { create: false, name: "", annotations: {} }
  serviceAccountName: ""
  # Merged into the top-level podLabels and podAnnotations. null removes an entry.
  podLabels: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: { cpu: 100m, memory: 128Mi }

# While `backup` is enabled, a CronJob runs `claviger doctor` with the backup's identity, labels and resources. The Job fails if something is
# unsafe. With `monitoring`, that fires the alert ClavigerDoctorJobFails.
doctor:
  enabled: true
  schedule: "43 7 * * *"
  # Such as [--skip, approvals], or [--notify, COMMAND] if your image has a program that sends messages.
  args: []

# A Deployment that copies the audit records of all nodes to its volume `audit`. Its identity spiffe://DOMAIN/claviger/service/audit
# needs the role auditor. Its files are in the Secret RELEASE-audit.
auditFeed:
  enabled: false
  size: 10Gi
  # Older files are deleted, whether or not the collector has read them.
  keepDays: 14
  # Your log collector, and the volumes for its configuration.
  extraContainers: []
  extraVolumes: []
  serviceAccountName: ""
  podLabels: {}
  podAnnotations: {}
  resources:
    requests: { cpu: 50m, memory: 64Mi }

# For the Prometheus operator: a PodMonitor, the alert rules, and the dashboard as a ConfigMap for Grafana's sidecar. The nodes then serve
# their metrics at port 7003, without TLS.
monitoring:
  enabled: false
  # The labels that your Prometheus selects, such as { release: kube-prometheus-stack }.
  labels: {}
  interval: 15s
  # With several releases under one Prometheus, leave these on in only one.
  rules: true
  dashboard: true
  dashboardLabels: { grafana_dashboard: "1" }
