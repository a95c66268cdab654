# One host of a CDN in front of your application. Save it as compose.yaml on every host, with a file .env:
#
#   REGION            the place of this host, such as fra
#   ORIGIN, DOMAIN    on the first host: your application's URL, and the name that visitors use
#   JOIN              on every other host: from `docker compose exec console /meridian host invite REGION`
#
# Optional:
#   MERIDIAN_IMAGE    default: localhost/meridian
#   CONSOLE_PORT      on 127.0.0.1; default: 8100
#   PRESERVE_HOST     false sends the origin its own name as Host
#
# Optional, and fixed by the first start:
#   ADDRESS           the IPv4 address or name at which the other hosts reach this one; default: its own
#   ORIGIN_NETWORKS   where origins may be, with commas; default: public, and the private networks of RFC 1918
#   ACME_DIRECTORY    another CA than Let's Encrypt
#
# For one command, not in .env:
#   NEW_CLUSTER       yes creates a cluster on a host that has had one
#   RESTORE_KEY       the encryption key of a backup that `setup` reads from standard input
#
# Manual: meridian help start/multi-region

name: meridian-host

x-node: &node
  image: ${MERIDIAN_IMAGE:-localhost/meridian}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 1024
  stop_grace_period: 35s # above an edge's handover_timeout plus drain_timeout
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}

services:
  # It depends on no other service: it starts from its saved sites, certificates and cache.
  edge:
    <<: *node
    command: [host, run, edge, /data, --settings=/config/edge.settings.toml]
    environment: {MERIDIAN_CONFIG: /data/edge.toml}
    sysctls: {net.ipv4.ip_unprivileged_port_start: 0}
    ports: ["0.0.0.0:80:80", "0.0.0.0:443:443", "0.0.0.0:9081:9081"]
    volumes: ["edge:/data", &config "./config:/config:ro"]

  control:
    <<: *node
    command: [host, run, control, /data, --settings=/config/control.settings.toml]
    environment: {MERIDIAN_CONFIG: /data/control.toml}
    mem_limit: 512m
    network_mode: host
    volumes: ["control:/data", *config]

  # At the first `up`, it creates or joins the cluster. At each one, it applies the site. Then it exits.
  setup:
    <<: *node
    command:
      - host
      - setup
      - --control-dir=/data
      - --edge-dir=/edge
      - --site=/config/site.toml
      - --default-site=/etc/meridian/site.toml
      - --settings=/config/control.settings.toml
      - --marker=/config/has-cluster
    restart: "no"
    healthcheck: {disable: true}
    environment:
      REGION: ${REGION:?set it in .env to the place of this host, such as fra}
      ORIGIN: ${ORIGIN:-}
      DOMAIN: ${DOMAIN:-}
      JOIN: ${JOIN:-}
      PRESERVE_HOST: ${PRESERVE_HOST:-true}
      CERTIFICATE: acme
      ADDRESS: ${ADDRESS:-}
      ORIGIN_NETWORKS: ${ORIGIN_NETWORKS:-}
      ACME_DIRECTORY: ${ACME_DIRECTORY:-}
      NEW_CLUSTER: ${NEW_CLUSTER:-}
      RESTORE_KEY: ${RESTORE_KEY:-}
    network_mode: host
    volumes: ["control:/data", "edge:/edge", *config]

  # Also runs commands: docker compose exec console /meridian status
  console:
    <<: *node
    command: [console, "--listen=127.0.0.1:${CONSOLE_PORT:-8100}"]
    healthcheck: {disable: true}
    environment: {MERIDIAN_DIR: /data}
    mem_limit: 256m
    network_mode: host
    # Docker creates the missing folder when this starts. It tells `setup` that the host has had a cluster.
    volumes: ["control:/data:ro", "./config/has-cluster:/has-cluster:ro"]
    # This makes `up` fail if `setup` does.
    depends_on: {setup: {condition: service_completed_successfully}}

volumes: {control: , edge: }
