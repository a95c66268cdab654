apiVersion: v1
kind: ConfigMap
metadata:
  name: meridian
data:
  {{- include "meridian.files" . | nindent 2 }}
