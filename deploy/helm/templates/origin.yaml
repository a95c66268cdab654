{{- if .Values.origin.builtin }}
{{- $origin := dict "root" . "name" "origin" "role" "origin" "values" .Values.origin }}
{{- include "meridian.statefulSet" $origin }}
  replicas: 1
---
apiVersion: v1
kind: Service
metadata:
  name: origin
spec:
  selector: {{ include "meridian.labels" $origin }}
  ports:
    - {name: http, port: 8080, targetPort: http}
{{- end }}
