{{- /* Rules between values, which values.schema.json cannot explain. */}}
{{- $origin := .Values.origin }}
{{- $isJoined := (.Values.join).url }}
{{- if $isJoined }}
{{- include "meridian.join.validate" . }}
{{- else if (.Values.join).address }}
{{- fail "join.address needs join.url" }}
{{- else if and $origin.url $origin.builtin }}
{{- fail "set origin.url or origin.builtin, not both" }}
{{- else if or $origin.url $origin.builtin }}
{{- if hasKey .Values.sites "default" }}
{{- fail "sites.default conflicts with the site of origin.url or origin.builtin" }}
{{- end }}
{{- else if not .Values.sites }}
{{- fail "set origin.url to your application, or set origin.builtin or sites" }}
{{- else if or $origin.hosts $origin.preset }}
{{- fail "origin.hosts and origin.preset need origin.url or origin.builtin" }}
{{- end }}

{{- range $name, $text := .Values.sites }}
{{- if contains "\x00" $text }}
{{- fail (printf "sites.%s: save the file as UTF-8" $name) }}
{{- else if regexMatch `(?m)^\W*certificate\s*=\s*.(acme|local)` ($text | replace "#" "comment") }}
{{- fail (printf "sites.%s: remove `certificate`; the chart takes certificates from tls.secrets" $name) }}
{{- end }}
{{- end }}

{{- $names := list }}
{{- range .Values.regions }}
{{- if has .name $names }}
{{- fail (printf "regions: %s is listed twice" .name) }}
{{- else if and (eq $.Values.front.mode "redirect") (not .url) }}
{{- fail (printf "regions: %s needs a url with front.mode: redirect" .name) }}
{{- else if and (eq $.Values.front.mode "proxy") .url (not $isJoined) }}
{{- fail (printf "regions: the url of %s needs front.mode: redirect" .name) }}
{{- end }}
{{- if and .storageClass (not $.Values.edge.storage) (not $isJoined) }}
{{- fail (printf "regions: the storageClass of %s needs edge.storage" .name) }}
{{- end }}
{{- $names = append $names .name }}
{{- end }}

{{- with .Values.edge.storage }}
{{- $minGiB := add $.Values.edge.diskCacheGiB 3 }}
{{- if lt (regexFind `\d+` . | atoi | mul (hasSuffix "Ti" . | ternary 1024 1)) $minGiB }}
{{- fail (printf "edge.storage must be at least %dGi: edge.diskCacheGiB, and 3Gi for free space and the file system" $minGiB) }}
{{- end }}
{{- else }}
{{- if and .Values.edge.storageClass (not $isJoined) }}
{{- fail "edge.storageClass needs edge.storage" }}
{{- end }}
{{- end }}

{{- if and .Values.front.storageClass (not .Values.front.storage) }}
{{- fail "front.storageClass needs front.storage" }}
{{- end }}

{{- range $role := list "edge" "front" "control" "origin" "console" }}
{{- range (get $.Values $role).env }}
{{- if regexMatch `^(NAME|MERIDIAN_(CONFIG|TOKEN|ADMIN_TOKEN|READ_TOKEN))$` .name | or (and (eq $role "edge") (has .name (list "POD_IP" "REGION" "URL" "NODE_ADDRESS" "POD_INDEX"))) (and (eq $role "console") (eq .name "MERIDIAN_AUTHORITY")) }}
{{- fail (printf "%s.env: remove %s; the chart sets it" $role .name) }}
{{- end }}
{{- end }}
{{- end }}

{{- if (.Values.ingress).enabled }}
{{- if not (or .Values.ingress.hosts $origin.hosts) }}
{{- fail "set ingress.hosts or origin.hosts" }}
{{- else if not .Values.ingress.trustedProxies }}
{{- fail "set ingress.trustedProxies to the network of the Ingress controller, or front doors see neither the address nor the scheme of a client" }}
{{- end }}
{{- end }}

{{- /* A rollout starts with control-3, whatever the state of the others. Its preStop hook cannot wait for long. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace "control" }}
{{- $checksum := include "meridian.pod" (dict "root" . "role" "control" "values" .Values.control) | sha256sum }}
{{- $hasChanged := ne (dig "metadata" "annotations" "checksum/pod" "" $running) $checksum }}
{{- $isRolling := eq (dig "spec" "updateStrategy" "type" "" $running) "RollingUpdate" }}
{{- if and $hasChanged $isRolling (eq (dig "status" "readyReplicas" 0 $running | int) 2) }}
{{- range lookup "v1" "Pod" .Release.Namespace "control-3" | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail "a replica is not ready, and this upgrade would stop a second one: see \"Replicas\" in `meridian help reference/helm-chart`" }}
{{- end }}
{{- end }}
{{- end }}
