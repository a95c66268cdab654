# A CDN in front of your application: three regions, HTTPS, the console and Prometheus. In this directory:
#
#   ../build-image && ../prepare
#   cp example.env .env             # then set ORIGIN and DOMAIN
#   docker compose up --detach
#
# No service waits for the health of another. Edges and front doors start from their saved state.

x-node: &node
  image: ${MERIDIAN_IMAGE:-localhost/meridian}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 256
  mem_limit: 256m
  stop_grace_period: 35s # above an edge's handover_timeout plus drain_timeout
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}
  healthcheck: {interval: 5s, timeout: 20s, retries: 12} # for ../restart, which also waits on a busy host
  networks: [cluster]
  volumes: [&config "./config:/etc/meridian:ro"]

x-control: &control
  <<: *node
  command: [control]
  mem_limit: 512m
  cpus: 1
  environment: &control-environment
    MERIDIAN_CONFIG: /etc/meridian/control.toml
    ACME_DIRECTORY: ${ACME_DIRECTORY:-https://acme-v02.api.letsencrypt.org/directory}
  secrets: [token, edge-token, read-token, replica-secret, encryption-key, ca.pem, control.pem, control.key]

x-edge: &edge
  <<: *node
  command: [edge]
  mem_limit: 768m
  cpus: 2
  environment: &edge-environment
    MERIDIAN_CONFIG: /etc/meridian/edge.toml
    DISK: ${DISK:-10GiB}
  secrets: [edge-token, admin-token, read-token, node-secret, encryption-key, ca.pem, edge.pem, edge.key]
  networks: [cluster, origin]
  extra_hosts: ["host.docker.internal:host-gateway"]

x-front: &front
  <<: *node
  command: [front]
  cpus: 2
  environment: &front-environment
    MERIDIAN_CONFIG: /etc/meridian/front.toml
    DEFAULT_REGION: ${DEFAULT_REGION:-iad}
    HTTPS_PORT: ${HTTPS_PORT:-443}
  secrets:
    - admin-token
    - read-token
    - node-secret
    - encryption-key
    - ca.pem
    - front.pem
    - front.key
    - {source: local-ca.pem, target: /run/secrets/local-ca/ca.pem}
    - {source: local-ca.key, target: /run/secrets/local-ca/ca.key}
  volumes: [*config, "front:/data"]
  depends_on: [front]

services:
  control-1:
    <<: *control
    environment: {<<: *control-environment, NAME: control-1, REGION: iad}
    volumes: [*config, "control-1:/data"]
  control-2:
    <<: *control
    environment: {<<: *control-environment, NAME: control-2, REGION: fra}
    volumes: [*config, "control-2:/data"]
  control-3:
    <<: *control
    environment: {<<: *control-environment, NAME: control-3, REGION: nrt}
    volumes: [*config, "control-3:/data"]

  iad-1:
    <<: *edge
    environment: {<<: *edge-environment, NAME: iad-1, REGION: iad}
    volumes: [*config, "iad-1:/data"]
  fra-1:
    <<: *edge
    environment: {<<: *edge-environment, NAME: fra-1, REGION: fra}
    volumes: [*config, "fra-1:/data"]
  nrt-1:
    <<: *edge
    environment: {<<: *edge-environment, NAME: nrt-1, REGION: nrt}
    volumes: [*config, "nrt-1:/data"]
  # Only for ../restart: it serves a region, with that region's cache, while the edge is replaced.
  standby:
    <<: *edge
    profiles: [standby]
    environment: {<<: *edge-environment, NAME: standby, REGION: "${STANDBY_REGION:-iad}", HANDOVER_TIMEOUT: 2m}
    stop_grace_period: 135s # its volume is deleted, so all of the cache must move back
    volumes: [*config, /data]

  # Keeps the ports open while the front doors restart, so that visitors wait instead of failing. It reads nothing from them.
  front:
    <<: *node
    image: ${HOLDER_IMAGE:-localhost/meridian-holder} # ../prepare sets this name once, so a new image does not replace it
    command: [hold, /data/holder]
    healthcheck: {disable: true}
    ports: ["${BIND:-0.0.0.0}:${HTTP_PORT:-80}:8080", "${BIND:-0.0.0.0}:${HTTPS_PORT:-443}:8443"]
    volumes: ["front:/data"]
  front-1:
    <<: *front
    environment: {<<: *front-environment, NAME: front-1}
  front-2:
    <<: *front
    environment: {<<: *front-environment, NAME: front-2}

  # Applies config/site.toml at each `up`, then exits. It waits for a majority of the replicas and one edge.
  site:
    <<: *node
    command: [site, put, app, /etc/meridian/site.toml, --home=config/site.toml, --timeout=2m]
    restart: "no"
    healthcheck: {disable: true}
    environment:
      MERIDIAN_DIR: /etc/meridian
      ORIGIN: ${ORIGIN:?set it in .env to the URL of your application}
      DOMAIN: ${DOMAIN:?set it in .env to the name that visitors use}
      CERTIFICATE: ${CERTIFICATE:-acme}
      PRESERVE_HOST: ${PRESERVE_HOST:-true}
    secrets: [token, admin-token, ca.pem]
    depends_on: [control-1, control-2, control-3, iad-1, fra-1, nrt-1, front-1, front-2]

  # Also runs commands: docker compose exec console /meridian status
  console:
    <<: *node
    command: [console, "--listen=0.0.0.0:8080", --key-file=/run/secrets/console-key]
    healthcheck: {disable: true}
    environment: {MERIDIAN_DIR: /etc/meridian}
    secrets: [token, admin-token, read-token, console-key, ca.pem]
    ports: ["127.0.0.1:${CONSOLE_PORT:-8100}:8080"]
    # This makes `up` fail if the site is rejected.
    depends_on: {site: {condition: service_completed_successfully}}

  prometheus:
    <<: *node
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command:
      - --config.file=/etc/meridian/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.size=2GB
    healthcheck: {disable: true}
    mem_limit: 512m
    secrets: [read-token, ca.pem]
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes: [*config, "../monitoring:/etc/monitoring:ro", "prometheus:/prometheus"]

secrets:
  token: {file: ../.meridian/token}
  edge-token: {file: ../.meridian/edge-token}
  admin-token: {file: ../.meridian/admin-token}
  read-token: {file: ../.meridian/read-token}
  replica-secret: {file: ../.meridian/replica-secret}
  node-secret: {file: ../.meridian/node-secret}
  console-key: {file: ../.meridian/console-key}
  encryption-key: {file: ../.meridian/encryption-key}
  ca.pem: {file: ../.meridian/identity/ca.pem}
  control.pem: {file: ../.meridian/identity/control.pem}
  control.key: {file: ../.meridian/identity/control.key}
  edge.pem: {file: ../.meridian/identity/edge.pem}
  edge.key: {file: ../.meridian/identity/edge.key}
  front.pem: {file: ../.meridian/identity/front.pem}
  front.key: {file: ../.meridian/identity/front.key}
  local-ca.pem: {file: ../.meridian/local-ca/ca.pem}
  local-ca.key: {file: ../.meridian/local-ca/ca.key}

volumes: {control-1: , control-2: , control-3: , iad-1: , fra-1: , nrt-1: , front: , prometheus: }

networks:
  cluster:
  origin: # the edges and your application
