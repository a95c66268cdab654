{{- /* Running edges would reject a bad site, but no new pod could start. So check a copy before anything changes. */}}
{{- $check := dict "root" . "role" "check" "values" .Values.edge }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: meridian-check
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  {{- include "meridian.files" (dict "Values" .Values "isCheck" true) | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: meridian-check
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{ include "meridian.labels" $check }}
    spec:
      {{- include "meridian.podSettings" $check | nindent 6 }}
      restartPolicy: Never
      containers:
        - {{- include "meridian.containerSettings" $check | nindent 10 }}
          resources: {{ toJson .Values.edge.resources }}
          {{- if (.Values.join).url }}
          args: [check, --skip-files, /etc/meridian/edge.toml]
          env:
            {{- include "meridian.join.environment" . | nindent 12 }}
          {{- else }}
          args: [check, --skip-files, /etc/meridian/control.toml, /etc/meridian/edge.toml, /etc/meridian/front.toml]
          env:
            {{- include "meridian.edgeEnvironment" (first .Values.regions) | nindent 12 }}
          {{- end }}
            {{- /* One process checks the files against each other, so it needs the variables of all three. */}}
            {{- $names := list "POD_IP" "REGION" "URL" }}
            {{- range concat (.Values.edge.env | default list) (.Values.front.env | default list) (.Values.control.env | default list) }}
            {{- if not (has .name $names) }}
            - {{ toJson . }}
            {{- end }}
            {{- $names = append $names .name }}
            {{- end }}
          volumeMounts:
            - {name: config, mountPath: /etc/meridian, readOnly: true}
            {{- range .Values.edge.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: meridian-check}}
        {{- range .Values.edge.volumes }}
        - {{ toJson . }}
        {{- end }}
