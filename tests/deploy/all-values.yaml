# Turns on every template of the chart, for `helm lint`.
cluster: acme
domain: example.org
image: { repository: registry.example.org/claviger }
nodes: [1, 3, 4]
joining: [4]
ports: { kmip: 5696, transit: 8200, tokenTransit: 8443, tokenGrpc: 7004, tokenAws: 8444 }
certManager: { enabled: true, callersIssuer: { name: callers }, peersIssuer: { name: peers } }
backup: { enabled: true, to: s3://acme-keys/prod, lineage: "00", credentialsSecret: s3, serviceAccountName: backup }
monitoring: { enabled: true, labels: { release: prometheus } }
networkPolicy: { peersFrom: [{ ipBlock: { cidr: 10.2.0.0/16 } }] }
config: { hsm: { program: [/etc/unwrap/run] } }
serviceAccount: { create: true, annotations: { example.org/role: unwrap } }
podLabels: { team: security }
extraEnv: [{ name: AWS_REGION, value: eu-west-1 }]
extraVolumes: [{ name: unwrap, configMap: { name: unwrap } }]
extraVolumeMounts: [{ name: unwrap, mountPath: /etc/unwrap }]
podAnnotations: { example.org/owner: security }
podSecurityContext: { supplementalGroups: [1000680000] }
service: { type: LoadBalancer, externalTrafficPolicy: Local, loadBalancerSourceRanges: [10.3.0.0/16] }
extraContainers: [{ name: sidecar, image: registry.example.org/sidecar }]
extraInitContainers: [{ name: prepare, image: registry.example.org/prepare }]
auditFeed: { enabled: true, extraContainers: [{ name: collector, image: registry.example.org/collector }] }
topologySpreadConstraints: [{ topologyKey: rack, maxSkew: 1, whenUnsatisfiable: DoNotSchedule }]
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms: [{ matchExpressions: [{ key: pool, operator: In, values: [keys] }] }] }
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: [{ topologyKey: rack, labelSelector: { matchLabels: { app: builds } } }]
deletionProtection: true
location: north
addresses: { "1": 10.1.0.1, "3": three.example.org, "5": five.example.org }
nodeServices: { "1": { loadBalancerSourceRanges: [10.2.0.0/16], annotations: { example.org/internal: "true" } }, "3": {} }
