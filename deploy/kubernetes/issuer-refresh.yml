# Gives Claviger the keys with which this cluster signs the tokens of its service accounts, each minute: docs/tokens-kubernetes.md.
# Users who can read the secret `claviger-refresher`, or run pods in its namespace, can act as every subject of the issuer.
# The secret also names the issuer. Each Kubernetes cluster needs an issuer and a refresher of its own.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: claviger-issuer-refresh
spec:
  schedule: "* * * * *"
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      # The next minute tries again.
      backoffLimit: 0
      activeDeadlineSeconds: 120
      template:
        spec:
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            # On OpenShift, delete the next two lines.
            runAsUser: 10001
            fsGroup: 10001
            seccompProfile: { type: RuntimeDefault }
          initContainers:
            # Kubernetes lets every service account read these keys.
            - name: fetch
              image: curlimages/curl:8.11.1
              command:
                - sh
                - -euc
                - |
                  cd /var/run/secrets/kubernetes.io/serviceaccount
                  { printf 'Authorization: Bearer '; cat token; } | curl --fail --silent --show-error --max-time 20 \
                    --cacert ca.crt --header @- --output /keys/jwks.json https://kubernetes.default.svc/openid/v1/jwks
              securityContext: &confined
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: keys, mountPath: /keys }
          containers:
            - name: refresh
              image: registry.example.org/claviger:0.6.0
              command: [claviger, issuer, refresh, "$(ISSUER)", /keys/jwks.json]
              env:
                - { name: ISSUER, valueFrom: { secretKeyRef: { name: claviger-refresher, key: issuer } } }
                - { name: CLAVIGER_ADDR, value: "node1.example.org:7001,node2.example.org:7001,node3.example.org:7001" }
                - { name: CLAVIGER_CA, value: /etc/claviger/ca.crt }
                - { name: CLAVIGER_CERT, value: /etc/claviger/jwks.crt }
                - { name: CLAVIGER_KEY_FILE, value: /etc/claviger/jwks.key }
              resources:
                requests: { cpu: 10m, memory: 32Mi }
              securityContext: *confined
              volumeMounts:
                - { name: keys, mountPath: /keys, readOnly: true }
                - { name: tls, mountPath: /etc/claviger, readOnly: true }
          volumes:
            - { name: keys, emptyDir: { sizeLimit: 1Mi } }
            - { name: tls, secret: { secretName: claviger-refresher, defaultMode: 0440 } }
