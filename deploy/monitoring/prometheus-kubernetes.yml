# Prometheus in Kubernetes, for the pods of the Helm chart. Its service account must be able to list and watch pods.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

# A certificate names the node's role instead of its address, so each role needs its own entry.
scrape_configs:
  - job_name: meridian-control
    scheme: https
    tls_config: {ca_file: /run/secrets/meridian/ca.pem, server_name: control.meridian.internal}
    authorization: &token {credentials_file: /run/secrets/meridian/read-token}
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [meridian]}
        selectors: [{role: pod, label: "app.kubernetes.io/name=meridian,app.kubernetes.io/component=control"}]
    relabel_configs: &labels
      - {target_label: job, replacement: meridian} # the dashboard and the alerts use this name
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: admin|api, action: keep}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
      - {source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], target_label: role}
      - {source_labels: [__meta_kubernetes_pod_label_meridian_region], target_label: region}

  - job_name: meridian-edge
    scheme: https
    tls_config: {ca_file: /run/secrets/meridian/ca.pem, server_name: edge.meridian.internal}
    authorization: *token
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [meridian]}
        selectors: [{role: pod, label: "app.kubernetes.io/name=meridian,app.kubernetes.io/component=edge"}]
    relabel_configs: *labels

  - job_name: meridian-front
    scheme: https
    tls_config: {ca_file: /run/secrets/meridian/ca.pem, server_name: front.meridian.internal}
    authorization: *token
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [meridian]}
        selectors: [{role: pod, label: "app.kubernetes.io/name=meridian,app.kubernetes.io/component=front"}]
    relabel_configs: *labels

  - job_name: meridian-origin
    scheme: https
    tls_config: {ca_file: /run/secrets/meridian/ca.pem, server_name: origin.meridian.internal}
    authorization: *token
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [meridian]}
        selectors: [{role: pod, label: "app.kubernetes.io/name=meridian,app.kubernetes.io/component=origin"}]
    relabel_configs: *labels
