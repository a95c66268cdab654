{{- if not (.Values.join).url }}
{{- $values := set (deepCopy .Values.front) "storageClass" (.Values.front.storageClass | default .Values.control.storageClass) }}
{{- $front := dict "root" . "name" "front" "role" "front" "values" $values }}
{{- include "meridian.clientWorkload" $front }}
{{- include "meridian.clientService" $front }}
{{- end }}
