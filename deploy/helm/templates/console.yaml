{{- if and .Values.console.enabled (not (.Values.join).url) }}
{{- include "meridian.deployment" (dict "root" . "name" "console" "role" "console" "values" .Values.console) }}
{{- end }}
