# For kube-apiserver's --encryption-provider-config: docs/protocols/kubernetes.md.
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers:
      - kms:
          apiVersion: v2
          # Stored with every secret: never change it.
          name: claviger
          endpoint: unix:///run/claviger-kms/kms.sock
          timeout: 3s
      # Reads the secrets that are not encrypted yet. Remove it once all are rewritten.
      - identity: {}
