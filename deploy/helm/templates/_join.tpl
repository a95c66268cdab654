{{/* A release that joins a cluster from `meridian init`. It has only the edges of one region. */}}

{{/* The port of edge N at its node is one of these prefixes, and the digit N. */}}
{{- define "meridian.join.httpPrefix" }}{{ div .Values.join.nodePorts 10 }}{{ end }}
{{- define "meridian.join.adminPrefix" }}{{ div .Values.join.nodePorts 10 | add1 }}{{ end }}

{{/* For `meridian join --settings`. The cluster supplies the name, the replicas and the secrets. */}}
{{- define "meridian.join.config" -}}
{{- $http := printf "http://${NODE_ADDRESS}:%s${POD_INDEX:-1}" (include "meridian.join.httpPrefix" .) }}
{{- $region := first .Values.regions }}
region = {{ toJson $region.name }}
listen = "0.0.0.0:8080"
admin = "0.0.0.0:9080"
public_url = {{ $region.url | default $http | toJson }}
admin_url = "https://${NODE_ADDRESS}:{{ include "meridian.join.adminPrefix" . }}${POD_INDEX:-1}"
cache.capacity = {{ toJson .Values.edge.memoryCache }}
disk.folder = "/data/disk"
disk.capacity = "{{ int .Values.edge.diskCacheGiB }}GiB"
access_log.to = "stdout"
control.state = "/data/state"
{{- if ne (toJson .Values.edge.originNetworks) `["public"]` }}
control.origin_networks = {{ toJson .Values.edge.originNetworks }}
{{- end }}
{{- if dig "regionCache" true .Values.edge }}
shield.peer_url = {{ toJson $http }}
{{- else }}
shield.region_cache = false
{{- end }}
{{- if .isCheck }}
{{- /* The check Job does not join, so these stand in for what it would get. */}}
name = "check"
control.replicas = ["control-1"]
control.token_file = "edge-token"
control.encryption_key_file = "encryption-key"
peers.control-1 = "control-1:8082"
shield.secret_file = "node-secret"
{{- if dig "regionCache" true .Values.edge }}
shield.region_cache = true
{{- end }}
{{- end }}
{{ include "meridian.tls" . }}
{{ end }}

{{- define "meridian.join.environment" -}}
{{- with .Values.join.address -}}
- {name: NODE_ADDRESS, value: {{ quote . }}}
{{- else -}}
- {name: NODE_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
{{- end }}
- {name: POD_INDEX, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
{{- end }}

{{/* Once the volume has a node, this needs neither a replica nor a valid token. */}}
{{- define "meridian.join.args" -}}
- join
- {{ quote .Values.join.url }}
- --token-file=/run/secrets/join-token
- --dir=/data
- --address=$(NODE_ADDRESS)
- --port={{ include "meridian.join.adminPrefix" . }}$(POD_INDEX)
- --settings=/etc/meridian/edge.toml
- --run
{{- end }}

{{/* Other regions have no route to pods. Every possible edge has a Service, so that scaling needs no other change. */}}
{{- define "meridian.join.services" }}
{{- range $index := untilStep 1 10 1 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.name }}-{{ $index }}
spec:
  type: NodePort
  externalTrafficPolicy: Local # otherwise a stranger would have the private address of a node
  publishNotReadyAddresses: true # a stopping edge hands its cache over
  selector: {statefulset.kubernetes.io/pod-name: {{ $.name }}-{{ $index }}}
  ports:
    - {name: http, port: 8080, targetPort: http, nodePort: {{ include "meridian.join.httpPrefix" $.root }}{{ $index }}}
    - {name: admin, port: 9080, targetPort: admin, nodePort: {{ include "meridian.join.adminPrefix" $.root }}{{ $index }}}
{{- end }}
{{- end }}

{{/* The other nodes have addresses that the chart does not know. They authenticate with mTLS and tokens. */}}
{{- define "meridian.join.policy" }}
{{- include "meridian.policy" (dict "role" "edge" "region" (first .Values.regions)) }}
    - ports: [{port: 8080}, {port: 8443}, {port: 9080}]
  egress:
    {{- with .Values.networkPolicy.origins }}
    {{- $replica := regexFind `:[0-9]+$` (urlParse $.Values.join.url).host | trimPrefix ":" | int }}
    - ports:
        {{- range list $replica 8082 80 8080 | uniq }}
        - {port: {{ . }}}
        {{- end }}
        - {port: {{ add $.Values.join.nodePorts 1 }}, endPort: {{ add $.Values.join.nodePorts 9 }}}
    {{- range . }}
    - {{ toJson . }}
    {{- end }}
    {{- else }}
    - {} # the sites are in the control plane, whose origin_networks restrict their origins
    {{- end }}
{{- end }}

{{- define "meridian.join.validate" }}
{{- $origin := .Values.origin }}
{{- if or $origin.url $origin.builtin $origin.hosts $origin.preset .Values.sites }}
{{- fail "with join.url, the sites come from the cluster: remove origin and sites" }}
{{- else if ne (len .Values.regions) 1 }}
{{- fail "with join.url, regions must list only the region of the token, such as [{name: fra}]" }}
{{- else if or (.Values.ingress).enabled .Values.front.config .Values.control.config (ne .Values.front.mode "proxy") }}
{{- fail "with join.url, the release has only edges: remove ingress, front and control" }}
{{- end }}
{{- $replicas := first .Values.regions | dig "replicas" .Values.edge.replicas }}
{{- if gt (int $replicas) 9 }}
{{- fail "with join.url, a release has at most 9 edges: install another one with other join.nodePorts" }}
{{- end }}
{{- end }}
