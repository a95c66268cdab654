{{- range .Values.regions }}
{{- $edge := dict "root" $ "name" (print "edge-" .name) "role" "edge" "values" $.Values.edge "region" . }}
{{- include "meridian.deployment" $edge }}
{{- include "meridian.disruptionBudget" $edge }}
{{- if or .url (hasKey . "service") }}
{{- include "meridian.clientService" $edge }}
{{- end }}
{{- end }}
