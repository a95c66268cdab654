{{- define "meridian.rolePeers" -}}
[{podSelector: {matchLabels: {app.kubernetes.io/name: meridian}, matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: {{ splitList " " . | toJson }}}]}}]
{{- end }}

{{- /* The start of a role's policy, up to its ingress rules. */}}
{{- define "meridian.policy" }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .role }}{{ with .region }}-{{ .name }}{{ end }}
spec:
  podSelector: {matchLabels: {{ include "meridian.labels" . }}}
  policyTypes: [Ingress, Egress]
  ingress:
    {{- /* An empty `from` would allow everyone. */}}
    {{- with .prometheus }}
    - from: {{ toJson . }}
      ports: [{port: {{ eq $.role "control" | ternary 8080 9080 }}}]
    {{- end }}
{{- end }}

{{- if .Values.networkPolicy.enabled }}
{{- $prometheus := .Values.networkPolicy.prometheus }}
{{- $origins := .Values.networkPolicy.origins }}
{{- $url := urlParse .Values.origin.url }}
{{- if regexMatch `^[^.]+\.[^.]+\.svc(\.cluster\.local\.?)?$` $url.hostname }}
{{- /* All ports: a policy sees the pod's port, which the URL of its Service does not show. */}}
{{- $labels := dict "kubernetes.io/metadata.name" (index (splitList "." $url.hostname) 1) }}
{{- $origins = append $origins (dict "to" (list (dict "namespaceSelector" (dict "matchLabels" $labels)))) }}
{{- else if regexMatch `^[0-9.]+$` $url.hostname }}
{{- $port := regexFind `:[0-9]+$` $url.host | trimPrefix ":" | default (eq $url.scheme "https" | ternary 443 80) }}
{{- $peer := dict "ipBlock" (dict "cidr" (print $url.hostname "/32")) }}
{{- $origins = append $origins (dict "to" (list $peer) "ports" (list (dict "port" (int $port)))) }}
{{- end }}
{{- if or (and .Values.origin.url (not $origins)) (and .Values.sites (not .Values.networkPolicy.origins)) }}
{{- fail "set networkPolicy.origins to egress rules that let edges reach your origins, such as [{ports: [{port: 443}]}]" }}
{{- end }}
# Denies what no other policy allows, for Meridian's pods only.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: nothing-else
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: meridian}}
  policyTypes: [Ingress, Egress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: names
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: meridian}}
  policyTypes: [Egress]
  egress: {{ toJson .Values.networkPolicy.egress }}

{{- if (.Values.join).url }}
{{- include "meridian.join.policy" . }}
{{- else }}
{{- include "meridian.policy" (dict "role" "control" "prometheus" $prometheus) }}
    - from: {{ include "meridian.rolePeers" "control" }}
      ports: [{port: 8080}, {port: 7080}, {port: 8080, protocol: UDP}] # UDP is for the preStop hook
    - from: {{ include "meridian.rolePeers" "edge front console reload" }}
      ports: [{port: 8080}]
  egress:
    - to: {{ include "meridian.rolePeers" "control" }}
      ports: [{port: 8080}, {port: 7080}, {port: 8080, protocol: UDP}]
    - to: {{ include "meridian.rolePeers" "edge" }} # for `meridian explain`
      ports: [{port: 9080}]

{{- include "meridian.policy" (dict "role" "front" "prometheus" $prometheus) }}
    - ports: [{port: 8080}, {port: 8443}]
  egress:
    - to: {{ include "meridian.rolePeers" "control edge" }}
      ports: [{port: 8080}]

{{- $hasPeers := regexMatch `(?m)^\s*(nodes = \["|region_cache = [^f])` (include "meridian.config" (dict "root" . "role" "edge")) }}
{{- range .Values.regions }}
{{- include "meridian.policy" (dict "role" "edge" "region" . "prometheus" $prometheus) }}
    - ports: [{port: 8080}, {port: 8443}]
      {{- if not (or .url (hasKey . "service")) }}
      from: {{ include "meridian.rolePeers" (ternary "front console edge" "front console" $hasPeers) }}
      {{- end }}
    - from: {{ include "meridian.rolePeers" "control console reload" }}
      ports: [{port: 9080}]
  egress:
    - to: {{ include "meridian.rolePeers" (ternary "control origin edge" "control origin" $hasPeers) }}
      ports: [{port: 8080}]
    {{- range $origins }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{- if .Values.origin.builtin }}
{{- include "meridian.policy" (dict "role" "origin" "prometheus" $prometheus) }}
    - from: {{ include "meridian.rolePeers" "edge" }}
      ports: [{port: 8080}]
{{- end }}

{{- include "meridian.policy" (dict "role" "reload") }} []
  egress:
    - to: {{ include "meridian.rolePeers" "control edge" }}
      ports: [{port: 8080}, {port: 9080}]

{{- if .Values.console.enabled }}
{{- include "meridian.policy" (dict "role" "console") }} [] # `kubectl port-forward` needs no rule
  egress:
    - to: {{ include "meridian.rolePeers" "control edge front" }}
      ports: [{port: 8080}, {port: 9080}]
{{- end }}
{{- end }}
{{- end }}
