{{- if .Values.console.enabled }}
{{- include "meridian.deployment" (dict "root" . "name" "console" "role" "console" "values" .Values.console) }}
{{- end }}
