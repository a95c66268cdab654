global:
  scrape_interval: 15s

rule_files: [/etc/monitoring/alerts.yml]

scrape_configs:
  - job_name: meridian # the dashboard and the alerts use this name
    authorization: {credentials_file: /run/secrets/read-token}
    static_configs:
      - {targets: ["front-1:9080"], labels: {instance: front-1, role: front}}
      - {targets: ["front-2:9080"], labels: {instance: front-2, role: front}}
      - {targets: ["control-1:8080"], labels: {instance: control-1, role: control, region: iad}}
      - {targets: ["control-2:8080"], labels: {instance: control-2, role: control, region: fra}}
      - {targets: ["control-3:8080"], labels: {instance: control-3, role: control, region: nrt}}
      - {targets: ["iad-1:9080"], labels: {instance: iad-1, role: edge, region: iad}}
      - {targets: ["fra-1:9080"], labels: {instance: fra-1, role: edge, region: fra}}
      - {targets: ["nrt-1:9080"], labels: {instance: nrt-1, role: edge, region: nrt}}
