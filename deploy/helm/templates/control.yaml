{{- if not (.Values.join).url }}
{{- $control := dict "root" . "name" "control" "role" "control" "values" .Values.control }}
{{- include "meridian.statefulSet" $control }}
  replicas: 3
  ordinals: {start: 1}
  # The replicas create the cluster together, so none may wait for another. A rollout then ignores a lower pod
  # that is down, so validate.yaml and the preStop hook keep the majority.
  podManagementPolicy: Parallel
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
{{- end }}
