{{/* The files in /etc/meridian. "meridian.config" merges a role's `config` into its file. */}}

{{- define "meridian.files" -}}
{{- $files := dict }}
{{- $roles := list "edge" }}
{{- if not (.Values.join).url }}
{{- $files = dict "cluster.json" (include "meridian.console.config" .) }}
{{- $roles = list "control" "edge" "front" (ternary "origin" "" .Values.origin.builtin) | compact }}
{{- end }}
{{- range $roles }}
{{- $_ := set $files (print . ".toml") (include "meridian.config" (dict "root" $ "role" .)) }}
{{- end }}
{{- if or .Values.origin.url .Values.origin.builtin }}
{{- $_ := set $files "site-default.toml" (include "meridian.defaultSite" .) }}
{{- end }}
{{- range $name, $text := .Values.sites }}
{{- $text = trimPrefix "\ufeff" $text }}
{{- /* Without a name, every site file would be the site "default". */}}
{{- if not (regexSplit `(?m)^\s*\[` $text 2 | first | regexMatch `(?m)^\s*name\s*=`) }}
{{- $text = printf "name = %q\n%s" $name $text }}
{{- end }}
{{- $_ := set $files (print "site-" $name ".toml") $text }}
{{- end }}
{{- toYaml $files }}
{{- end }}

{{- define "meridian.defaultSite" -}}
origin = {{ .Values.origin.url | default "origin-1" | toJson }}
preserve_host = {{ and .Values.origin.preserveHost (not .Values.origin.builtin) }}
{{- with .Values.origin.hosts }}
hosts = {{ toJson . }}
{{- end }}
{{- with .Values.origin.preset }}
preset = {{ toJson . }}
{{- end }}
{{- if and .Values.tls.secrets .Values.tls.redirect }}
https = "redirect"
{{- end }}
{{ end }}

{{- define "meridian.peers" -}}
control-1 = "control-1.control:{{ . }}"
control-2 = "control-2.control:{{ . }}"
control-3 = "control-3.control:{{ . }}"
{{- end }}

{{- define "meridian.identity" -}}
[identity]
own = "/run/secrets/{{ . }}"
authority = "/run/secrets/ca.pem"
{{- if ne . "origin" }}
strict = true
{{- end }}
{{- end }}

{{/* Not empty if so. Joined edges get certificates from their cluster. */}}
{{- define "meridian.hasHttps" }}{{ if or .Values.tls.secrets (.Values.join).url }}yes{{ end }}{{ end }}

{{- define "meridian.tls" -}}
{{- if include "meridian.hasHttps" . }}
[tls]
listen = "0.0.0.0:8443"
public_port = 443
{{- range .Values.tls.secrets }}

[[certificate]]
chain = {{ print "/run/secrets/tls/" . ".pem" | toJson }}
key = {{ print "/run/secrets/tls/" . ".key" | toJson }}
{{- end }}
{{- end }}
{{- end }}

{{- define "meridian.readToken" -}}
[[token]]
name = "reader"
scopes = ["read"]
file = "/run/secrets/read-token"
{{- end }}

{{- define "meridian.control.config" -}}
name = "${NAME:-control-1}"
region = {{ toJson .Values.control.region }}
listen = "0.0.0.0:8080"
data = "/data/control"
require_read_token = true
replicas = ["control-1", "control-2", "control-3"]

[peers]
{{ include "meridian.peers" 8080 }}

[journal]
repeat_after = "3s" # a Service leads to the old pods for a moment after a rollout

[raft]
secret = "/run/secrets/replica-secret"
listen = "0.0.0.0:7080"
{{- if .Values.control.wideArea }}
heartbeat = "500ms"
election_min = "1500ms"
election_max = "2500ms"
quorum_timeout = "1s"
rpc_timeout = "1s"
{{- end }}

[raft.peers]
{{ include "meridian.peers" 7080 }}

[health]
# A deleted pod never returns, so purges must stop waiting for it.
edge_expiry = "5m"
{{- if .Values.control.wideArea }}
# With the edges' heartbeats every 2 s, a dead edge gets no clients after 5 s.
heartbeat_timeout = "4s"

[stream]
heartbeat = "5s"
{{- end }}

{{ include "meridian.identity" "control" }}

[[token]]
name = "operator"
scopes = ["read", "purge", "publish", "config", "operate"]
file = "/run/secrets/token"

[[token]]
name = "edges"
scopes = ["edge"]
file = "/run/secrets/edge-token"

{{ include "meridian.readToken" . }}
{{ end }}

{{- define "meridian.edge.config" -}}
name = "${NAME:-edge}"
region = "${REGION}"
listen = "0.0.0.0:8080"
admin = "0.0.0.0:9080"
public_url = "${URL}"
admin_url = "https://${POD_IP}:9080"
require_read_token = true
watch = true
include = ["site-*.toml"]

[cache]
capacity = {{ toJson .Values.edge.memoryCache }}

[disk]
folder = "/data/disk"
capacity = "{{ int .Values.edge.diskCacheGiB }}GiB"

[control]
replicas = ["control-1", "control-2", "control-3"]
token_file = "/run/secrets/edge-token"
{{- if .Values.control.wideArea }}
heartbeat_interval = "2s"
{{- end }}
origin_networks = {{ toJson .Values.edge.originNetworks }}
state = "/data"

[shield]
secret_file = "/run/secrets/node-secret"
{{- /* With `helm upgrade --reuse-values`, the key may be absent. */}}
{{- if dig "regionCache" true .Values.edge }}
{{- /* The default of peer_url has the host of admin_url: the pod. */}}
region_cache = true
{{- end }}

[peers]
{{ include "meridian.peers" 8080 }}
{{- if .Values.origin.builtin }}
origin-1 = "origin:8080"

[[origin]]
name = "origin-1"
retry.idempotency_keys = true
{{- end }}

{{ include "meridian.identity" "edge" }}

[[token]]
name = "operator"
scopes = ["read", "operate", "publish"]
file = "/run/secrets/admin-token"

{{ include "meridian.readToken" . }}
{{ include "meridian.tls" . }}
{{ end }}

{{- define "meridian.front.config" -}}
name = "${NAME:-front}"
{{- if eq .Values.front.mode "proxy" }}
listen = "127.0.0.1:8081"
site = "0.0.0.0:8080"
secret_file = "/run/secrets/node-secret"
{{- else }}
listen = "0.0.0.0:8080"
{{- end }}
admin = "0.0.0.0:9080"
require_read_token = true
replicas = ["control-1", "control-2", "control-3"]
state = "/data"
default_from = {{ toJson (first .Values.regions).name }}
{{- if (.Values.ingress).enabled }}
trusted_proxies = {{ toJson .Values.ingress.trustedProxies }}
# Otherwise a client could send a PROXY header through the Ingress controller.
proxy_protocol = "off"
{{- end }}

[peers]
{{ include "meridian.peers" 8080 }}

[limits]
lame_duck = "2s"
# No other pod can take over a download.
drain_timeout = "5m"

{{ include "meridian.identity" "front" }}

[[token]]
name = "operator"
scopes = ["operate"]
file = "/run/secrets/admin-token"

{{ include "meridian.readToken" . }}
{{ include "meridian.tls" . }}
{{ end }}

{{- define "meridian.origin.config" -}}
name = "origin-1"
region = {{ toJson .Values.origin.region }}
listen = "0.0.0.0:8080"
admin = "0.0.0.0:9080"
content.sample = true
releases.folder = "/data/releases"
orders.file = "/data/orders.redb"

{{ include "meridian.identity" "origin" }}

[[token]]
name = "operator"
scopes = ["publish", "operate"]
file = "/run/secrets/token"
{{ end }}

{{/* The console learns the edges from the replicas. */}}
{{- define "meridian.console.config" -}}
{{- $controls := list }}
{{- range list "control-1" "control-2" "control-3" }}
{{- $controls = append $controls (dict "name" . "region" $.Values.control.region "url" (print "https://" . ".control:8080")) }}
{{- end }}
{{- dict "version" 1 "consistency" "cp" "front" "http://front" "token_file" "/run/secrets/token"
    "authority" "/run/secrets/ca.pem" "controls" $controls "origins" list "edges" list | toPrettyJson }}
{{ end }}
