{{- $isJoined := (.Values.join).url }}
{{- $values := .Values.edge }}
{{- if and $isJoined (not $values.storage) }}
{{- /* Without a volume, each new pod would join again. */}}
{{- $values = set (deepCopy $values) "storage" (printf "%dGi" (add $values.diskCacheGiB 3)) }}
{{- end }}
{{- range .Values.regions }}
{{- $edge := dict "root" $ "name" (print "edge-" .name) "role" "edge" "values" $values "region" . }}
{{- include "meridian.clientWorkload" $edge }}
{{- if or .url (hasKey . "service") $isJoined }}
{{- include "meridian.clientService" $edge }}
{{- end }}
{{- if $isJoined }}
{{- include "meridian.join.services" $edge }}
{{- end }}
{{- end }}
