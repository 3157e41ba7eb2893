# Apply these NetworkPolicies if the namespace denies all egress by default. They let every Pod
# reach DNS and the members' client port, and let the members reach each other. The operator creates
# the policy for the members' ingress itself. See docs/guides/applications.md.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: metastore-clients
spec:
  # Selects all Pods: applications, members, backup Jobs and the history archiver.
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
