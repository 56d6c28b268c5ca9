apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# Only the tests' own network namespace reaches this kubelet.
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
clusterDomain: cluster.local
clusterDNS: [10.0.2.2]
resolvConf: ""
runtimeRequestTimeout: 10m
# Emulation makes it costly to measure the disk use of each container.
localStorageCapacityIsolation: false
