{{- range .Values.regions }}
{{- $edge := dict "root" $ "name" (print "edge-" .name) "role" "edge" "values" $.Values.edge "region" . }}
{{- if $.Values.edge.storage }}
{{- /* A disk cache belongs to the name of its edge, so the pods need stable names. */}}
{{- include "meridian.statefulSet" $edge }}
  {{- include "meridian.replicas" $edge }}
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  minReadySeconds: 20
  # The volumes hold only a cache.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}
{{- else }}
{{- include "meridian.deployment" $edge }}
{{- end }}
{{- include "meridian.disruptionBudget" $edge }}
{{- if or .url (hasKey . "service") }}
{{- include "meridian.clientService" $edge }}
{{- end }}
{{- end }}
