# The egress that a namespace needs if it denies all by default. The operator's own NetworkPolicy
# allows the ingress. See docs/guides/applications.md.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: metastore-clients
spec:
  # Applications, members, backup Jobs and the archiver.
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: metastore}
      ports:
        - {port: 2379}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: metastore-peers
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: metastore}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: metastore}
      ports:
        - {port: 2380}
