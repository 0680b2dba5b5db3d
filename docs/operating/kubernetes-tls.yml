# Turns TLS on for kubernetes.yml: for the nodes, and for the backups. Apply it before the nodes first start.
# It needs the secret raft-kv-tls, with tls.crt, tls.key and ca.crt. docs/deploying.md says which names the certificate needs.
apiVersion: v1
kind: ConfigMap
metadata:
  name: raft-kv-access
data:
  RAFT_KV_SERVE_TLS_CERT: /tls/tls.crt
  RAFT_KV_SERVE_TLS_KEY: /tls/tls.key
  RAFT_KV_SERVE_TLS_CA: /tls/ca.crt
  RAFT_KV_TLS_CERT: /tls/tls.crt
  RAFT_KV_TLS_KEY: /tls/tls.key
  RAFT_KV_TLS_CA: /tls/ca.crt
