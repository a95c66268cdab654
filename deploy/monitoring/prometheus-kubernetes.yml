# Prometheus in Kubernetes, for the pods of the Helm chart. Its service account must be able to list and watch pods.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: meridian # the dashboard and the alerts use this name
    authorization: {credentials_file: /run/secrets/meridian/read-token}
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [meridian]}
        selectors: [{role: pod, label: app.kubernetes.io/name=meridian}]
    relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: admin|api, action: keep}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
      - {source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], target_label: role}
      - {source_labels: [__meta_kubernetes_pod_label_meridian_region], target_label: region}
