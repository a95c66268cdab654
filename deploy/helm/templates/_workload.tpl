{{/* Objects that several roles have. Each takes name, and the arguments of "meridian.pod". */}}

{{/* With `auto`, Helm does not own the field, so it neither resets it nor conflicts with an autoscaler. */}}
{{- define "meridian.replicas" }}
{{- $replicas := .region | default dict | dig "replicas" (.values.replicas | default 1) }}
{{- if ne (toString $replicas) "auto" }}
  replicas: {{ $replicas }}
{{- end }}
{{- end }}

{{- define "meridian.deployment" }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .name }}
  labels: {{ include "meridian.labels" . }}
spec:
  {{- include "meridian.replicas" . }}
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  # The load balancer finds a new pod before an old one stops.
  minReadySeconds: 20
  selector: {matchLabels: {{ include "meridian.labels" . }}}
  template:
    {{- include "meridian.pod" . | nindent 4 }}
{{- end }}

{{- define "meridian.statefulSet" }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .name }}
  labels: {{ include "meridian.labels" . }}
  annotations: {checksum/pod: {{ include "meridian.pod" . | sha256sum | quote }}}
spec:
  serviceName: {{ .name }}
  selector: {matchLabels: {{ include "meridian.labels" . }}}
  template:
    {{- include "meridian.pod" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .values.storage }}}}
        {{- with (.region).storageClass | default .values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- end }}

{{- define "meridian.disruptionBudget" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .name }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ include "meridian.labels" . }}}
{{- end }}

{{/* Edges or front doors. A volume belongs to the name of its node, so those pods need stable names. */}}
{{- define "meridian.clientWorkload" }}
{{- if .values.storage }}
{{- include "meridian.statefulSet" . }}
  {{- include "meridian.replicas" . }}
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  minReadySeconds: 20
  {{- /* Only the volume of a joined edge has something that cannot be fetched again: its key. */}}
  {{- if not (.root.Values.join).url }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}
  {{- end }}
{{- else }}
{{- include "meridian.deployment" . }}
{{- end }}
{{- include "meridian.disruptionBudget" . }}
{{- end }}

{{- define "meridian.clientService" }}
{{- $service := (.region | default .values).service | default dict }}
{{- $type := $service.type | default "LoadBalancer" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  annotations: {{ $service.annotations | default dict | toJson }}
spec:
  type: {{ $type }}
  {{- if ne $type "ClusterIP" }}
  externalTrafficPolicy: Local # keeps client addresses, for steering, rate limits and access rules
  {{- end }}
  selector: {{ include "meridian.labels" . }}
  ports:
    - {name: http, port: 80, targetPort: http}
    {{- if include "meridian.hasHttps" .root }}
    - {name: https, port: 443, targetPort: https}
    {{- end }}
{{- end }}
