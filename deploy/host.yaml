# One host of several: the edge of its region and a control replica, on its own addresses (network_mode:
# host). The first one also has the origin and the front doors: --profile home. deploy/manual/start/multi-region.md has the
# steps. From the environment, or a file that --env-file names:
#
#   NUMBER                 which of the three hosts it is: 1, 2 or 3
#   REGION                 its region: fra
#   HOST_1 HOST_2 HOST_3   the hosts' addresses on the private network that they share
#   HOST                   its own one of these
#   URL                    how clients reach its port 8080: http://fra.cdn.example:8080
#   ORIGIN_TLS             true: the edge asks the origin over TLS. Default: false
#   ORIGIN_NETWORK         the network that origins of `meridian site put` may be in. Default: public

x-node: &node
  image: ${MERIDIAN_IMAGE:-localhost/meridian}
  restart: unless-stopped
  network_mode: host
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 256
  stop_grace_period: 35s # above an edge's handover_timeout plus drain_timeout

x-replicas: &replicas
  CONTROL_1: ${HOST_1:?}:8082
  CONTROL_2: ${HOST_2:?}:8082
  CONTROL_3: ${HOST_3:?}:8082

x-front: &front
  <<: *node
  profiles: [home]
  command: [front]
  mem_limit: 256m
  environment: &front-environment
    <<: *replicas
    MERIDIAN_CONFIG: /etc/meridian/front.toml
    HOLDER: /data/holder
    DEFAULT_FROM: ${REGION:?}
    LISTEN: ${CLIENTS:-0.0.0.0}:8000
  secrets: [admin-token, read-token, ca.pem, front.pem, front.key]
  depends_on:
    front: {condition: service_started}
  volumes: ["./config:/etc/meridian:ro", "front:/data"]

services:
  control:
    <<: *node
    command: [control]
    mem_limit: 512m
    environment:
      <<: *replicas
      MERIDIAN_CONFIG: /etc/meridian/control.toml
      NAME: control-${NUMBER:?}
      REGION: ${REGION:?}
      LISTEN: ${HOST:?}:8082
      RAFT_LISTEN: ${HOST:?}:7082
      RAFT_1: ${HOST_1:?}:7082
      RAFT_2: ${HOST_2:?}:7082
      RAFT_3: ${HOST_3:?}:7082
    secrets: [token, edge-token, read-token, replica-secret, ca.pem, control.pem, control.key]
    volumes: ["./config:/etc/meridian:ro", "control:/data"]

  edge:
    <<: *node
    command: [edge]
    mem_limit: 768m
    environment:
      <<: *replicas
      MERIDIAN_CONFIG: /etc/meridian/edge.toml
      NAME: ${REGION:?}-1
      REGION: ${REGION:?}
      LISTEN: ${CLIENTS:-0.0.0.0}:8080
      ADMIN: ${HOST:?}:9080
      URL: ${URL:?}
      ADMIN_URL: https://${HOST:?}:9080
      ORIGIN: ${HOST_1:?}:8085
      ORIGIN_IDEMPOTENCY_KEYS: "true"
      ORIGIN_TLS: "${ORIGIN_TLS:-false}"
      ORIGIN_NETWORK: "${ORIGIN_NETWORK:-public}"
    secrets: [edge-token, admin-token, read-token, ca.pem, edge.pem, edge.key]
    volumes: ["./config:/etc/meridian:ro", "edge:/data"]

  origin:
    <<: *node
    profiles: [home]
    command: [origin]
    mem_limit: 512m
    environment:
      MERIDIAN_CONFIG: /etc/meridian/origin.toml
      REGION: ${REGION:?}
      LISTEN: ${HOST:?}:8085
      ADMIN: ${HOST:?}:8086
    secrets: [token, ca.pem, origin.pem, origin.key]
    volumes: ["./config:/etc/meridian:ro", "origin:/data"]

  # Holds the port of both front doors, so that each of them can be renewed while clients come in.
  front:
    <<: *node
    profiles: [home]
    command: [hold, /data/holder]
    healthcheck: {disable: true}
    mem_limit: 64m
    volumes: ["front:/data"]
  front-1:
    <<: *front
    environment: {<<: *front-environment, NAME: "front-1", ADMIN: "${HOST:?}:9000"}
  front-2:
    <<: *front
    environment: {<<: *front-environment, NAME: "front-2", ADMIN: "${HOST:?}:9001"}

secrets:
  token: {file: .meridian/token}
  edge-token: {file: .meridian/edge-token}
  admin-token: {file: .meridian/admin-token}
  read-token: {file: .meridian/read-token} # Prometheus, and people who only look
  replica-secret: {file: .meridian/replica-secret}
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

volumes: {control: , edge: , origin: , front: }
