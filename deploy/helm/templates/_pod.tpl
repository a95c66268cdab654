{{/* Parts that the workloads share. Selectors cannot change in an upgrade, so they have no release labels. */}}

{{/* Not topology.kubernetes.io/region: the API server overwrites that label of a pod with its node's. */}}
{{- define "meridian.labels" -}}
{app.kubernetes.io/name: meridian, app.kubernetes.io/component: {{ .role }}
{{- with .region }}, meridian/region: {{ quote .name }}{{ end }}}
{{- end }}

{{/* A pod template. Takes root, role and values; an edge also takes region. */}}
{{- define "meridian.pod" -}}
{{- $all := .root.Values }}
{{- $servesClients := has .role (list "edge" "front") }}
{{- $secrets := get (dict
    "control" "token edge-token read-token replica-secret ca.pem control.pem control.key"
    "edge" "edge-token admin-token read-token node-secret ca.pem edge.pem edge.key"
    "front" "admin-token read-token node-secret ca.pem front.pem front.key"
    "origin" "token ca.pem origin.pem origin.key"
    "console" "token admin-token console-key ca.pem") .role }}
{{- if ($all.join).url }}
{{- $secrets = "join-token" }}
{{- end }}
{{- $config := include "meridian.console.config" .root }}
{{- if ne .role "console" }}
{{- $config = include "meridian.config" . }}
{{- end }}
{{- $resources := .values.resources | default dict | deepCopy }}
{{- $hasEmptyDir := and (eq .role "edge") (not .values.storage) }}
{{- $emptyDirSize := printf "%dGi" (add $all.edge.diskCacheGiB 2) }}
{{- /* Without a request, the scheduler ignores the cache, and a full node evicts its pods. A limit implies a request. */}}
{{- if and $hasEmptyDir (not (hasKey ($resources.limits | default dict) "ephemeral-storage")) }}
{{- $_ := set $resources "requests" (merge ($resources.requests | default dict) (dict "ephemeral-storage" $emptyDirSize)) }}
{{- end -}}
metadata:
  labels: {{ include "meridian.labels" . }}
  annotations: {{ merge (dict "checksum/config" (sha256sum $config)) (.values.podAnnotations | default dict) | toJson }}
spec:
  {{- include "meridian.podSettings" . | nindent 2 }}
  {{- /* Above the sum of preStop, an edge's handover_timeout, and drain_timeout. */}}
  terminationGracePeriodSeconds: {{ get (dict "edge" 70 "front" 330 "control" 600) .role | default 15 }}
  {{- include "meridian.placement" . | nindent 2 }}
  containers:
    - {{- include "meridian.containerSettings" . | nindent 6 }}
      resources: {{ toJson $resources }}
      {{- if eq .role "console" }}
      args: [console, --dir=/etc/meridian, "--listen=0.0.0.0:8080", --key-file=/run/secrets/console-key]
      env: # for `kubectl exec`
        - {name: MERIDIAN_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote $all.secret }}, key: token}}}
        - {name: MERIDIAN_ADMIN_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote $all.secret }}, key: admin-token}}}
        - {name: MERIDIAN_READ_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote $all.secret }}, key: read-token}}}
        - {name: MERIDIAN_AUTHORITY, value: /run/secrets/ca.pem}
        {{- range .values.env }}
        - {{ toJson . }}
        {{- end }}
      ports: [{name: http, containerPort: 8080}]
      readinessProbe: {httpGet: {path: /, port: http}}
      {{- else }}
      {{- include "meridian.nodeSettings" . | nindent 6 }}
      {{- end }}
      {{- if $servesClients }}
      # Keeps serving until the load balancer's health check of this node has failed.
      lifecycle: {preStop: {sleep: {seconds: 25}}}
      {{- else if eq .role "control" }}
      lifecycle:
        preStop:
          exec:
            command: [/meridian, node, wait-to-stop, "127.0.0.1:8080", "--all=control-1.control:8080,control-2.control:8080,control-3.control:8080"]
      {{- end }}
      volumeMounts:
        - {name: config, mountPath: /etc/meridian, readOnly: true}
        - {name: credentials, mountPath: /run/secrets, readOnly: true}
        {{- if ne .role "console" }}
        - {name: data, mountPath: /data}
        {{- end }}
        {{- range .values.volumeMounts }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    - {name: config, configMap: {name: meridian}}
    - name: credentials
      projected:
        defaultMode: 0440
        sources:
          - secret:
              name: {{ quote $all.secret }}
              items:
                {{- range splitList " " $secrets }}
                - {key: {{ . }}, path: {{ . }}}
                {{- end }}
          {{- range ternary $all.tls.secrets list $servesClients }}
          - secret:
              name: {{ quote . }}
              items:
                - {key: tls.crt, path: {{ print "tls/" . ".pem" | quote }}}
                - {key: tls.key, path: {{ print "tls/" . ".key" | quote }}}
          {{- end }}
    {{- if $hasEmptyDir }}
    - {name: data, emptyDir: {sizeLimit: {{ $emptyDirSize }}}}
    {{- else if and (eq .role "front") (not .values.storage) }}
    - {name: data, emptyDir: {}}
    {{- end }}
    {{- range .values.volumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{- define "meridian.podSettings" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch # otherwise each start makes private files readable for the group
  seccompProfile: {type: RuntimeDefault}
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "meridian.placement" -}}
{{- $spread := list (dict "topologyKey" "topology.kubernetes.io/zone") (dict "topologyKey" "kubernetes.io/hostname") -}}
topologySpreadConstraints:
  {{- range .values.topologySpreadConstraints | default $spread }}
  {{- $constraint := merge (deepCopy .) (dict "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway") }}
  {{- if not (hasKey . "labelSelector") }}
  {{- $_ := set $constraint "labelSelector" (dict "matchLabels" (include "meridian.labels" $ | fromYaml)) }}
  {{- end }}
  - {{ toJson $constraint }}
  {{- end }}
{{- with .region }}
{{- $default := ($.root.Values.join).url | empty | ternary (dict "topology.kubernetes.io/region" .name) dict }}
nodeSelector: {{ hasKey . "nodeSelector" | ternary .nodeSelector $default | toJson }}
{{- end }}
{{- with .values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .values.affinity }}
affinity: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "meridian.containerSettings" -}}
name: {{ .role }}
image: {{ quote .root.Values.image }}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{- define "meridian.nodeSettings" -}}
{{- $admin := eq .role "control" | ternary "api" "admin" -}}
{{- if (.root.Values.join).url -}}
args:
  {{- include "meridian.join.args" .root | nindent 2 }}
env:
  {{- include "meridian.join.environment" .root | nindent 2 }}
{{- else -}}
args: [{{ .role }}]
env:
  - {name: MERIDIAN_CONFIG, value: /etc/meridian/{{ .role }}.toml}
  - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  {{- with .region }}
  {{- include "meridian.edgeEnvironment" . | nindent 2 }}
  {{- end }}
{{- end }}
  {{- range .values.env }}
  - {{ toJson . }}
  {{- end }}
ports:
  {{- if eq .role "control" }}
  - {name: api, containerPort: 8080}
  - {name: raft, containerPort: 7080}
  {{- else }}
  - {name: http, containerPort: 8080}
  - {name: admin, containerPort: 9080}
  {{- if and (include "meridian.hasHttps" .root) (ne .role "origin") }}
  - {name: https, containerPort: 8443}
  {{- end }}
  {{- end }}
livenessProbe: {httpGet: {path: /healthz, port: {{ $admin }}}, periodSeconds: 10, failureThreshold: 6}
{{- /* A rollout stops the next replica when this one is ready, so it must be part of the majority by then. */}}
{{- $ready := eq .role "control" | ternary "/readyz?quorum=true" "/readyz" }}
{{- /* And all DNS caches must have its new address. Before 1.34, a parallel StatefulSet ignores minReadySeconds. */}}
{{- $delay := eq .role "control" | ternary ", initialDelaySeconds: 30" "" }}
readinessProbe: {httpGet: {path: {{ quote $ready }}, port: {{ $admin }}}{{ $delay }}, periodSeconds: 2, timeoutSeconds: 2}
{{- end }}

{{/* Takes a region. A front door in proxy mode selects an edge by URL, so it needs the address of each pod. */}}
{{- define "meridian.edgeEnvironment" -}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- {name: REGION, value: {{ quote .name }}}
- {name: URL, value: {{ .url | default "http://$(POD_IP):8080" | quote }}}
{{- end }}
