{{- /* Rules between values, which values.schema.json cannot explain. */}}
{{- $origin := .Values.origin }}
{{- if and $origin.url $origin.builtin }}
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
{{- else if and (eq $.Values.front.mode "proxy") .url }}
{{- fail (printf "regions: the url of %s needs front.mode: redirect" .name) }}
{{- end }}
{{- $names = append $names .name }}
{{- end }}
