# What all roles share: the namespace, and which of them may connect to each other. The secrets are made by hand:
# deploy/manual/start/multi-region.md.
apiVersion: v1
kind: Namespace
metadata:
  name: meridian
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
# Nothing comes in or goes out but what the policies of each role allow.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: nothing-else
  namespace: meridian
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: names
  namespace: meridian
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
