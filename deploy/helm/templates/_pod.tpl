{{/* Parts that the workloads share. Selectors cannot change in an upgrade, so they have no release labels. */}}

{{- define "meridian.labels" -}}
{app.kubernetes.io/name: meridian, app.kubernetes.io/component: {{ .role }}
{{- with .region }}, topology.kubernetes.io/region: {{ quote .name }}{{ end }}}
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
    "console" "token admin-token console-key") .role -}}
metadata:
  labels: {{ include "meridian.labels" . }}
  annotations:
    checksum/config: {{ include (print "meridian." .role ".config") .root | sha256sum | quote }}
spec:
  {{- include "meridian.podSettings" . | nindent 2 }}
  terminationGracePeriodSeconds: {{ ternary 50 15 $servesClients }}
  topologySpreadConstraints:
    {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
    - maxSkew: 1
      topologyKey: {{ . }}
      whenUnsatisfiable: ScheduleAnyway
      labelSelector: {matchLabels: {{ include "meridian.labels" $ }}}
    {{- end }}
  containers:
    - {{- include "meridian.containerSettings" . | nindent 6 }}
      {{- if eq .role "console" }}
      args: [console, --dir=/etc/meridian, "--listen=0.0.0.0:8080", --key-file=/run/secrets/console-key]
      env: # for `kubectl exec`
        - {name: MERIDIAN_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote $all.secret }}, key: token}}}
        - {name: MERIDIAN_ADMIN_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote $all.secret }}, key: admin-token}}}
        - {name: MERIDIAN_READ_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote $all.secret }}, key: read-token}}}
      ports: [{name: http, containerPort: 8080}]
      readinessProbe: {httpGet: {path: /, port: http}}
      {{- else }}
      {{- include "meridian.nodeSettings" . | nindent 6 }}
      {{- end }}
      {{- if $servesClients }}
      # Keeps serving until the load balancer's health check of this node has failed.
      lifecycle: {preStop: {sleep: {seconds: 25}}}
      {{- end }}
      volumeMounts:
        - {name: config, mountPath: /etc/meridian, readOnly: true}
        - {name: credentials, mountPath: /run/secrets, readOnly: true}
        {{- if has .role (list "control" "edge" "origin") }}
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
    {{- if eq .role "edge" }}
    - {name: data, emptyDir: {sizeLimit: {{ add .values.diskCacheGiB 2 }}Gi}}
    {{- end }}
    {{- range .values.volumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{- define "meridian.podSettings" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .region }}
nodeSelector: {{ hasKey . "nodeSelector" | ternary .nodeSelector (dict "topology.kubernetes.io/region" .name) | toJson }}
{{- end }}
{{- end }}

{{- define "meridian.containerSettings" -}}
name: {{ .role }}
image: {{ quote .root.Values.image }}
resources: {{ toJson .values.resources }}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{- define "meridian.nodeSettings" -}}
{{- $admin := eq .role "control" | ternary "api" "admin" -}}
args: [{{ .role }}]
env:
  - {name: MERIDIAN_CONFIG, value: /etc/meridian/{{ .role }}.toml}
  - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  {{- with .region }}
  {{- include "meridian.edgeEnvironment" . | nindent 2 }}
  {{- end }}
ports:
  {{- if eq .role "control" }}
  - {name: api, containerPort: 8080}
  - {name: raft, containerPort: 7080}
  {{- else }}
  - {name: http, containerPort: 8080}
  - {name: admin, containerPort: 9080}
  {{- if and .root.Values.tls.secrets (ne .role "origin") }}
  - {name: https, containerPort: 8443}
  {{- end }}
  {{- end }}
livenessProbe: {httpGet: {path: /healthz, port: {{ $admin }}}, periodSeconds: 10, failureThreshold: 6}
readinessProbe: {httpGet: {path: /readyz, port: {{ $admin }}}, periodSeconds: 2}
{{- end }}

{{/* Takes a region. A front door in proxy mode selects an edge by URL, so it needs the address of each pod. */}}
{{- define "meridian.edgeEnvironment" -}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- {name: REGION, value: {{ quote .name }}}
- {name: URL, value: {{ .url | default "http://$(POD_IP):8080" | quote }}}
{{- end }}
