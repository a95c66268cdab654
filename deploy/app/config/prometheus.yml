global:
  scrape_interval: 15s

rule_files: [/etc/monitoring/alerts.yml]

# A certificate names the node's role instead of its address, so each role needs its own entry.
scrape_configs:
  - job_name: meridian-front
    scheme: https
    tls_config: {ca_file: /run/secrets/ca.pem, server_name: front.meridian.internal}
    authorization: &token {credentials_file: /run/secrets/read-token}
    relabel_configs: &job [{target_label: job, replacement: meridian}] # the dashboard and the alerts use this name
    static_configs:
      - {targets: ["front-1:9080"], labels: {instance: front-1, role: front}}
      - {targets: ["front-2:9080"], labels: {instance: front-2, role: front}}

  - job_name: meridian-control
    scheme: https
    tls_config: {ca_file: /run/secrets/ca.pem, server_name: control.meridian.internal}
    authorization: *token
    relabel_configs: *job
    static_configs:
      - {targets: ["control-1:8080"], labels: {instance: control-1, role: control, region: iad}}
      - {targets: ["control-2:8080"], labels: {instance: control-2, role: control, region: fra}}
      - {targets: ["control-3:8080"], labels: {instance: control-3, role: control, region: nrt}}

  - job_name: meridian-edge
    scheme: https
    tls_config: {ca_file: /run/secrets/ca.pem, server_name: edge.meridian.internal}
    authorization: *token
    relabel_configs: *job
    static_configs:
      - {targets: ["iad-1:9080"], labels: {instance: iad-1, role: edge, region: iad}}
      - {targets: ["fra-1:9080"], labels: {instance: fra-1, role: edge, region: fra}}
      - {targets: ["nrt-1:9080"], labels: {instance: nrt-1, role: edge, region: nrt}}
