{{- if (.Values.serviceMonitor).enabled }}
# The Services for clients must not expose the admin ports. A pod has only one of these two.
apiVersion: v1
kind: Service
metadata:
  name: metrics
  labels: {{ include "meridian.labels" (dict "role" "metrics") }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # alerts need the nodes that are not ready
  selector: {app.kubernetes.io/name: meridian}
  ports:
    - {name: admin, port: 9080, targetPort: admin}
    - {name: api, port: 8080, targetPort: api}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: meridian
  labels: {{ .Values.serviceMonitor.labels | default dict | toJson }}
spec:
  selector: {matchLabels: {{ include "meridian.labels" (dict "role" "metrics") }}}
  endpoints:
    {{- /* A certificate names the node's role instead of its address, so each role needs its own entry. */}}
    {{- range list "control" "edge" "front" "origin" }}
    - port: {{ eq . "control" | ternary "api" "admin" }}
      scheme: https
      tlsConfig: {ca: {secret: {name: {{ quote $.Values.secret }}, key: ca.pem}}, serverName: {{ . }}.meridian.internal}
      interval: {{ $.Values.serviceMonitor.interval | default "15s" | quote }}
      authorization: {credentials: {name: {{ quote $.Values.secret }}, key: read-token}}
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: {{ . }}, action: keep}
        - {targetLabel: job, replacement: meridian} # the dashboard and the alerts use this name
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        - {sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], targetLabel: role}
        - {sourceLabels: [__meta_kubernetes_pod_label_meridian_region], targetLabel: region}
    {{- end }}
{{- end }}

{{- if (.Values.prometheusRule).enabled }}
{{- $alerts := .Files.Get "alerts.yml" | fromYaml }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: meridian
  labels: {{ .Values.prometheusRule.labels | default dict | toJson }}
spec:
  groups:
    {{- required "the chart's alerts.yml must be a link to deploy/monitoring/alerts.yml, or a copy" $alerts.groups | toYaml | nindent 4 }}
{{- end }}
