{{- /* The kubelet updates a pod's files up to a minute or two after the ConfigMap. Until then, a new host gets 421. */}}
{{- $old := lookup "v1" "ConfigMap" .Release.Namespace "meridian" | dig "data" dict }}
{{- $new := include "meridian.files" . | fromYaml }}
{{- $hasChanged := false }}
{{- range keys $old $new }}
{{- if and $old (hasPrefix "site-" .) (ne (get $old . | trim) (get $new . | trim)) }}
{{- $hasChanged = true }}
{{- end }}
{{- end }}
{{- if $hasChanged }}
{{- $reload := dict "root" . "role" "reload" "values" .Values.edge }}
apiVersion: batch/v1
kind: Job
metadata:
  name: meridian-reload
  annotations:
    helm.sh/hook: post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{ include "meridian.labels" $reload }}
    spec:
      {{- include "meridian.podSettings" $reload | nindent 6 }}
      restartPolicy: Never
      containers:
        - {{- include "meridian.containerSettings" $reload | nindent 10 }}
          resources: {{ toJson .Values.console.resources }}
          args: [reload, /etc/meridian/edge.toml, "--control=https://control:8080"]
          env:
            - {name: MERIDIAN_ADMIN_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: admin-token}}}
            - {name: MERIDIAN_READ_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: read-token}}}
            - {name: MERIDIAN_AUTHORITY, value: /run/secrets/ca.pem}
          volumeMounts:
            - {name: config, mountPath: /etc/meridian, readOnly: true}
            - {name: authority, mountPath: /run/secrets, readOnly: true}
      volumes:
        - {name: config, configMap: {name: meridian}}
        - {name: authority, secret: {secretName: {{ quote .Values.secret }}, items: [{key: ca.pem, path: ca.pem}]}}
{{- end }}
