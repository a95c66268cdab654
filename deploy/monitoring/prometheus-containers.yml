# Prometheus for the containers of deploy/compose.yaml, on the same machine:
#
#   prometheus --config.file=deploy/monitoring/prometheus-containers.yml --web.listen-address=127.0.0.1:9090
#
# For nodes elsewhere, write their admin listeners here; of control replicas, the only one.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

# A certificate names the node's role instead of its address, so each role needs its own entry.
scrape_configs:
  - job_name: meridian-front
    scheme: https
    tls_config: {ca_file: ../.meridian/identity/ca.pem, server_name: front.meridian.internal}
    authorization: &token {credentials_file: ../.meridian/read-token}
    relabel_configs: &job [{target_label: job, replacement: meridian}] # the dashboard and the alerts use this name
    static_configs:
      - {targets: ["localhost:8081"], labels: {instance: front-1, role: front}}
      - {targets: ["localhost:8093"], labels: {instance: front-2, role: front}}

  - job_name: meridian-control
    scheme: https
    tls_config: {ca_file: ../.meridian/identity/ca.pem, server_name: control.meridian.internal}
    authorization: *token
    relabel_configs: *job
    static_configs:
      - {targets: ["localhost:8082"], labels: {instance: control-1, role: control, region: iad}}
      - {targets: ["localhost:8083"], labels: {instance: control-2, role: control, region: fra}}
      - {targets: ["localhost:8084"], labels: {instance: control-3, role: control, region: nrt}}

  - job_name: meridian-origin
    scheme: https
    tls_config: {ca_file: ../.meridian/identity/ca.pem, server_name: origin.meridian.internal}
    authorization: *token
    relabel_configs: *job
    static_configs:
      - {targets: ["localhost:8086"], labels: {instance: origin-1, role: origin, region: iad}}

  - job_name: meridian-edge
    scheme: https
    tls_config: {ca_file: ../.meridian/identity/ca.pem, server_name: edge.meridian.internal}
    authorization: *token
    relabel_configs: *job
    static_configs:
      - {targets: ["localhost:8088"], labels: {instance: iad-1, role: edge, region: iad}}
      - {targets: ["localhost:8090"], labels: {instance: fra-1, role: edge, region: fra}}
      - {targets: ["localhost:8092"], labels: {instance: nrt-1, role: edge, region: nrt}}
