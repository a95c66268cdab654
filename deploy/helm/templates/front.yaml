{{- $front := dict "root" . "name" "front" "role" "front" "values" .Values.front }}
{{- include "meridian.deployment" $front }}
{{- include "meridian.disruptionBudget" $front }}
{{- include "meridian.clientService" $front }}
