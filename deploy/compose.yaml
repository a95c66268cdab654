# A whole CDN in containers: an origin, edges in three regions, three control replicas, two front doors.
#
#   deploy/build-image && deploy/prepare
#   docker compose --file deploy/compose.yaml up
#
# From the environment, or a file .env next to this one:
#   MERIDIAN_PORTS   how all ports on this machine begin. Default: 80, which gives 8080 to 8093.
#   MERIDIAN_BIND    the address that they are bound to. Default: 127.0.0.1.
#   MERIDIAN_HOST    the name by which clients reach this machine. Default: localhost.
#   MERIDIAN_IMAGE   the image. Default: localhost/meridian.
#   MERIDIAN_ORIGIN_TLS   true: edges ask the origin over TLS. Default: false.
#   MERIDIAN_ORIGIN_NETWORK   the network that origins of `meridian site put` may be in. Default: public.
# deploy/config shows the environment variables of each node.
#
# No service waits for the health of another. Edges and front doors start from their saved state.

x-node: &node
  image: ${MERIDIAN_IMAGE:-localhost/meridian}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 256
  stop_grace_period: 35s # above an edge's handover_timeout plus drain_timeout

x-control: &control
  <<: *node
  command: [control]
  mem_limit: 512m
  cpus: 1
  secrets: [token, edge-token, read-token, replica-secret, ca.pem, control.pem, control.key]
  networks: [control, front, iad, fra, nrt]

x-edge: &edge
  <<: *node
  command: [edge]
  mem_limit: 768m
  cpus: 2
  secrets: [edge-token, admin-token, read-token, ca.pem, edge.pem, edge.key]

x-front: &front
  <<: *node
  command: [front]
  mem_limit: 256m
  cpus: 1
  environment: &front-environment
    MERIDIAN_CONFIG: /etc/meridian/front.toml
    HOLDER: /data/holder
    TRUST_FROM: "${MERIDIAN_TRUST_FROM:-true}" # clients are on this machine
  secrets: [admin-token, read-token, ca.pem, front.pem, front.key]
  depends_on: [front]
  networks: [clients, front]
  volumes: ["./config:/etc/meridian:ro", "front:/data"]

services:
  origin-1:
    <<: *node
    command: [origin]
    mem_limit: 512m
    cpus: 1
    environment: {MERIDIAN_CONFIG: /etc/meridian/origin.toml, REGION: iad}
    secrets: [token, ca.pem, origin.pem, origin.key]
    networks: [origin, iad, fra, nrt]
    ports:
      - "${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}85:8080"
      - "${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}86:9080"
    volumes: ["./config:/etc/meridian:ro", "origin-1:/data"]

  control-1:
    <<: *control
    environment: {MERIDIAN_CONFIG: /etc/meridian/control.toml, NAME: control-1, REGION: iad}
    ports: ["${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}82:8080"]
    volumes: ["./config:/etc/meridian:ro", "control-1:/data"]
  control-2:
    <<: *control
    environment: {MERIDIAN_CONFIG: /etc/meridian/control.toml, NAME: control-2, REGION: fra}
    ports: ["${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}83:8080"]
    volumes: ["./config:/etc/meridian:ro", "control-2:/data"]
  control-3:
    <<: *control
    environment: {MERIDIAN_CONFIG: /etc/meridian/control.toml, NAME: control-3, REGION: nrt}
    ports: ["${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}84:8080"]
    volumes: ["./config:/etc/meridian:ro", "control-3:/data"]

  iad-1:
    <<: *edge
    environment:
      MERIDIAN_CONFIG: /etc/meridian/edge.toml
      NAME: iad-1
      REGION: iad
      URL: http://${MERIDIAN_HOST:-localhost}:${MERIDIAN_PORTS:-80}87
      ADMIN_URL: https://${MERIDIAN_HOST:-localhost}:${MERIDIAN_PORTS:-80}88
      ORIGIN_IDEMPOTENCY_KEYS: "true"
      ORIGIN_TLS: "${MERIDIAN_ORIGIN_TLS:-false}"
      ORIGIN_NETWORK: "${MERIDIAN_ORIGIN_NETWORK:-public}"
    networks: [internet, iad]
    ports:
      - "${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}87:8080"
      - "${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}88:9080"
    volumes: ["./config:/etc/meridian:ro", "iad-1:/data"]
  fra-1:
    <<: *edge
    environment:
      MERIDIAN_CONFIG: /etc/meridian/edge.toml
      NAME: fra-1
      REGION: fra
      URL: http://${MERIDIAN_HOST:-localhost}:${MERIDIAN_PORTS:-80}89
      ADMIN_URL: https://${MERIDIAN_HOST:-localhost}:${MERIDIAN_PORTS:-80}90
      ORIGIN_IDEMPOTENCY_KEYS: "true"
      ORIGIN_TLS: "${MERIDIAN_ORIGIN_TLS:-false}"
      ORIGIN_NETWORK: "${MERIDIAN_ORIGIN_NETWORK:-public}"
    networks: [internet, fra]
    ports:
      - "${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}89:8080"
      - "${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}90:9080"
    volumes: ["./config:/etc/meridian:ro", "fra-1:/data"]
  nrt-1:
    <<: *edge
    environment:
      MERIDIAN_CONFIG: /etc/meridian/edge.toml
      NAME: nrt-1
      REGION: nrt
      URL: http://${MERIDIAN_HOST:-localhost}:${MERIDIAN_PORTS:-80}91
      ADMIN_URL: https://${MERIDIAN_HOST:-localhost}:${MERIDIAN_PORTS:-80}92
      ORIGIN_IDEMPOTENCY_KEYS: "true"
      ORIGIN_TLS: "${MERIDIAN_ORIGIN_TLS:-false}"
      ORIGIN_NETWORK: "${MERIDIAN_ORIGIN_NETWORK:-public}"
    networks: [internet, nrt]
    ports:
      - "${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}91:8080"
      - "${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}92:9080"
    volumes: ["./config:/etc/meridian:ro", "nrt-1:/data"]

  # Holds the port of both front doors, and does nothing else: so each of them can be renewed while clients
  # come in. To renew this one interrupts them.
  front:
    <<: *node
    command: [hold, /data/holder]
    healthcheck: {disable: true}
    mem_limit: 64m
    networks: [clients]
    ports: ["${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}80:8080"]
    volumes: ["front:/data"]
  front-1:
    <<: *front
    environment: {<<: *front-environment, NAME: front-1}
    ports: ["${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}81:9080"]
  front-2:
    <<: *front
    environment: {<<: *front-environment, NAME: front-2}
    ports: ["${MERIDIAN_BIND:-127.0.0.1}:${MERIDIAN_PORTS:-80}93:9080"]

secrets:
  token: {file: .meridian/token} # operators
  edge-token: {file: .meridian/edge-token} # edges, to register
  admin-token: {file: .meridian/admin-token} # breakers and stored responses at edges
  read-token: {file: .meridian/read-token} # Prometheus, and people who only look
  replica-secret: {file: .meridian/replica-secret} # replicas among themselves
  # Certificates of nodes: one for each role
  ca.pem: {file: .meridian/identity/ca.pem}
  control.pem: {file: .meridian/identity/control.pem}
  control.key: {file: .meridian/identity/control.key}
  edge.pem: {file: .meridian/identity/edge.pem}
  edge.key: {file: .meridian/identity/edge.key}
  front.pem: {file: .meridian/identity/front.pem}
  front.key: {file: .meridian/identity/front.key}
  origin.pem: {file: .meridian/identity/origin.pem}
  origin.key: {file: .meridian/identity/origin.key}

volumes: {origin-1: , control-1: , control-2: , control-3: , iad-1: , fra-1: , nrt-1: , front: }

networks:
  # Where clients reach the edges, and edges reach origins on other machines. On it no container reaches another one.
  internet:
    driver_opts: {com.docker.network.bridge.enable_icc: "false"}
  # Where clients reach the front doors. On it no container reaches another one, or anything outside.
  clients:
    driver_opts:
      com.docker.network.bridge.enable_icc: "false"
      com.docker.network.bridge.enable_ip_masquerade: "false"
  # Where operators come in; control replicas among themselves.
  control:
    driver_opts: &no-way-out {com.docker.network.bridge.enable_ip_masquerade: "false"}
  origin: {driver_opts: *no-way-out}
  # From the front doors to the control replicas.
  front: {internal: true}
  # From the edges of a region to the control replicas and origin-1: what is cut when a region is.
  iad: {internal: true}
  fra: {internal: true}
  nrt: {internal: true}
