{{/* The file of a role: the chart's TOML with the role's `config` merged into it. Takes root and role. */}}
{{- define "meridian.config" -}}
{{- $template := (.root.Values.join).url | empty | ternary .role "join" }}
{{- $generated := include (print "meridian." $template ".config") .root }}
{{- $text := (get .root.Values .role).config | default "" }}
{{- /* `cores = ${CORES}` is TOML only once the node has expanded it. A number can stand in, inside and outside strings. */}}
{{- $variables := dict }}
{{- range $index, $variable := regexFindAll `\$\{\w+(:-[^}\n]*)?\}` (print $generated $text) -1 | uniq }}
{{- $number := printf "7391826450918%05d" $index }}
{{- $_ := set $variables $number $variable }}
{{- $generated = replace $variable $number $generated }}
{{- $text = replace $variable $number $text }}
{{- end }}
{{- $config := fromToml $generated }}
{{- $custom := fromToml $text }}
{{- with $config.Error | default $custom.Error }}
{{- fail (printf "%s.config: %v" $.role .) }}
{{- end }}
{{- $_ := include "meridian.mergeTable" (dict "role" .role "path" "" "into" $config "from" $custom) }}
{{- $text = toToml $config }}
{{- range $number, $variable := $variables }}
{{- $text = replace $number $variable $text }}
{{- end }}
{{- $text }}
{{- end }}

{{/* Changes `into`. Sprig's merge would replace lists, and so drop the chart's tokens, certificates and sites. */}}
{{- define "meridian.mergeTable" -}}
{{- /* Ports, volumes and Services are made for these keys. */}}
{{- $fixed := splitList " " "name region listen site admin admin_url public_url data state replicas tls.listen raft.listen disk.folder disk.capacity control.state" }}
{{- range $key, $value := .from }}
{{- $path := print $.path $key }}
{{- $old := get $.into $key }}
{{- if not (hasKey $.into $key) }}
{{- $_ := set $.into $key $value }}
{{- else if has $path $fixed }}
{{- fail (printf "%s.config: remove %s; the chart sets it%s" $.role $path (eq $path "disk.capacity" | ternary " from edge.diskCacheGiB" "")) }}
{{- else if and (kindIs "map" $old) (kindIs "map" $value) }}
{{- include "meridian.mergeTable" (dict "role" $.role "path" (print $path ".") "into" $old "from" $value) }}
{{- else if and (has $path (list "token" "certificate" "origin" "include")) (kindIs "slice" $value) }}
{{- $_ := set $.into $key (concat $value $old | uniq) }}
{{- else }}
{{- $_ := set $.into $key $value }}
{{- end }}
{{- end }}
{{- end }}
