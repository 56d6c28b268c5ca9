# Every value of the chart. docs/kubernetes.md says how to install it. Unknown values are refused.

# Required. The cluster's name, which it keeps for ever, and the trust domain of its certificates.
cluster: ""
domain: ""
# The region in which the cluster is founded. It stays the same on all nodes, also in a second region.
region: main
# The operators who may initialize the cluster: `root` stands for spiffe://DOMAIN/claviger/operator/root.
founders: [root]

image:
  # Required. deploy/docker/Dockerfile builds the image.
  repository: ""
  # Empty: the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The numbers of the nodes. Each has a StatefulSet, a volume and certificates. Never use a number again after its volume is lost.
nodes: [1, 2, 3]
# Those of `nodes` that start with the join ticket in the Secret RELEASE-N-ticket.
joining: []
# Numbers that have left the cluster. An upgrade deletes a StatefulSet only if its number is here.
retired: []

# Further settings of clavigerd.toml, by section: deploy/clavigerd.example.toml has all. For example:
#   audit: { keep_days: 400 }
#   hsm: { program: [/etc/unwrap/run] }
#   tls.workloads: { example.org: /etc/mesh/ca.crt }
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

# false lets nodes share a host, which then takes the cluster down with it: only for trials.
oneNodePerHost: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# An existing service account, for a cloud identity that `hsm.program` uses. Empty: the pods get no token.
serviceAccountName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Each list holds peers of a NetworkPolicy; an empty one lets nothing in. The nodes and the backups always reach the nodes.
networkPolicy:
  enabled: true
  callersFrom:
    - namespaceSelector: {}
  # Nodes of a second region.
  peersFrom: []
  metricsFrom:
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: monitoring }

# A CronJob. Its identity spiffe://DOMAIN/claviger/service/backup needs the role auditor. Its files are in the Secret RELEASE-backup.
backup:
  enabled: false
  schedule: "17 * * * *"
  # The time between two runs of the schedule. The alert fires after three of them without a backup.
  everyMinutes: 60
  # One of the two: a bucket such as s3://acme-keys/prod (deploy/runbooks/backups.md), or a claim, in which the release gets a folder.
  to: ""
  claimName: ""
  # Required: the lineage that `claviger operator init` has printed.
  lineage: ""
  # Add --instance-identity to use the identity of the service account.
  args: [--keep, 48h, --keep-daily, 35d, --old-shares, 7d]
  # A Secret whose entries become variables, such as AWS_REGION and AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  serviceAccountName: ""
  resources:
    requests: { cpu: 100m, memory: 128Mi }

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
