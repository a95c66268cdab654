{{- $control := dict "root" . "name" "control" "role" "control" "values" .Values.control }}
{{- include "meridian.statefulSet" $control }}
  replicas: 3
  ordinals: {start: 1}
  # The replicas create the cluster together, so none may wait for another.
  podManagementPolicy: Parallel
  # The DNS caches of all other pods have the new address before the next one stops.
  minReadySeconds: 30
{{- include "meridian.disruptionBudget" $control }}
---
apiVersion: v1
kind: Service
metadata:
  name: control
spec:
  clusterIP: None
  publishNotReadyAddresses: true # the replicas need each other to become ready
  selector: {{ include "meridian.labels" $control }}
  ports:
    - {name: api, port: 8080, targetPort: api}
    - {name: raft, port: 7080, targetPort: raft}
