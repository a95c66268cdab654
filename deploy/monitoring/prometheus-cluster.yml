# Prometheus for a cluster from `meridian init` and `meridian join`. Put your replicas below, and copy alerts.yml and
# a replica's secrets/ca.pem and secrets/read-token next to this file.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

# A certificate names the node's role instead of its address, so each role needs its own entry.
scrape_configs:
  - job_name: meridian-control
    authorization: &token {type: Bearer, credentials_file: read-token} # discovery in Prometheus 2.42 has no default type
    tls_config: &control {ca_file: ca.pem, server_name: control.meridian.internal}
    http_sd_configs: &replicas # each one lists all nodes
      - {url: "https://10.0.0.1:8082/v1/targets", authorization: *token, tls_config: *control, refresh_interval: 30s}
      - {url: "https://10.0.0.2:8082/v1/targets", authorization: *token, tls_config: *control, refresh_interval: 30s}
      - {url: "https://10.0.0.3:8082/v1/targets", authorization: *token, tls_config: *control, refresh_interval: 30s}
    relabel_configs:
      - {source_labels: [role], regex: control, action: keep}
      - &job {target_label: job, replacement: meridian} # the dashboard and the alerts use this name

  - job_name: meridian-edge
    authorization: *token
    tls_config: {ca_file: ca.pem, server_name: edge.meridian.internal}
    http_sd_configs: *replicas
    relabel_configs:
      - {source_labels: [role], regex: edge, action: keep}
      - *job

  - job_name: meridian-front
    authorization: *token
    tls_config: {ca_file: ca.pem, server_name: front.meridian.internal}
    http_sd_configs: *replicas
    relabel_configs:
      - {source_labels: [role], regex: front, action: keep}
      - {regex: region, action: labeldrop} # their metrics use this label for the regions of edges
      - *job
