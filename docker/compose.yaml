# Scatter in containers: five nodes in three zones, two gateways, the admin page.
#
#   docker compose -f docker/compose.yaml up --wait
#   docker compose -f docker/compose.yaml run --rm ctl ring
#   docker compose -f docker/compose.yaml --profile monitoring up --wait
#   docker compose -f docker/compose.yaml --profile follow up --wait
#
# Ports are published only on 127.0.0.1. The programs require TLS and tokens, which the `setup` service generates. See
# docs/how-to/docker.md for how to fetch the credentials and inject faults.

x-service: &service
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-program: &program
  <<: *service
  command: ["--config", "/etc/scatter/settings.toml"]
  depends_on:
    setup: {condition: service_completed_successfully}
  # Programs read their security modes at startup. A changed label makes Compose recreate the container.
  labels:
    internal.scatter.security: ${SECURITY:-}

# Only one service builds each image, because parallel builds of one tag can fail. The others must not pull it.
x-build: &build
  context: ..
  dockerfile: docker/Dockerfile
  args:
    VERSION: ${SCATTER_VERSION:?see docker/.env}
    REVISION: ${SCATTER_COMMIT:-unknown}

x-healthy: &healthy
  interval: 5s
  timeout: 6s
  retries: 3
  start_period: 60s

x-node: &node
  <<: *program
  image: scatter-node:${SCATTER_VERSION:?see docker/.env}
  healthcheck:
    <<: *healthy
    test: ["CMD", "scatter-node", "--check", "ready"]

# The first three nodes bootstrap the cluster, and all three must be running for that. Later nodes join through seeds.
x-founder: &founder
  SCATTER_CLUSTER__FOUNDERS: node-1:7000,node-2:7000,node-3:7000

x-seeds: &seeds
  SCATTER_CLUSTER__SEEDS: node-1:7000,node-2:7000,node-3:7000

# Without a budget, each node would size its caches by all of the host's memory.
x-memory: &memory
  SCATTER_NODE__MEMORY_BYTES: ${NODE_MEMORY_BYTES:-1073741824}

x-gateway: &gateway
  <<: *program
  image: scatter-gateway:${SCATTER_VERSION:?see docker/.env}
  healthcheck:
    <<: *healthy
    test: ["CMD", "scatter-gateway", "--check", "ready"]
  volumes: ["gateway-files:/etc/scatter:ro", "gateway-audit:/var/log/scatter"]

services:
  # Runs before the other services, and is the only one with the CA key. It inspects the nodes' volumes to distinguish a
  # new cluster from an existing one, whose clients may have no tokens.
  setup:
    <<: *service
    restart: "no"
    image: scatter-setup:${SCATTER_VERSION:?see docker/.env}
    build:
      <<: *build
      target: setup
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE]
    network_mode: none
    environment:
      SECURITY: ${SECURITY:-}
    volumes:
      - authority:/authority
      - node-files:/files/node
      - gateway-files:/files/gateway
      - admin-files:/files/admin
      - ctl-files:/files/ctl
      - prometheus-files:/files/prometheus
      - node-audit:/audit/node
      - gateway-audit:/audit/gateway
      - admin-audit:/audit/admin
      - node-1:/data/1:ro
      - node-2:/data/2:ro
      - node-3:/data/3:ro
      - node-4:/data/4:ro
      - node-5:/data/5:ro

  node-1:
    <<: *node
    build:
      <<: *build
      target: node
    environment:
      <<: [*founder, *memory]
      SCATTER_NODE__ZONE: a
      SCATTER_PEER__ADVERTISE: node-1:7000
      SCATTER_AUDIT_COPY: /var/log/scatter/node-1.log
    volumes: ["node-1:/var/lib/scatter", "node-files:/etc/scatter:ro", "node-audit:/var/log/scatter"]

  node-2:
    <<: *node
    pull_policy: never
    environment:
      <<: [*founder, *memory]
      SCATTER_NODE__ZONE: b
      SCATTER_PEER__ADVERTISE: node-2:7000
      SCATTER_AUDIT_COPY: /var/log/scatter/node-2.log
    volumes: ["node-2:/var/lib/scatter", "node-files:/etc/scatter:ro", "node-audit:/var/log/scatter"]

  node-3:
    <<: *node
    pull_policy: never
    environment:
      <<: [*founder, *memory]
      SCATTER_NODE__ZONE: c
      SCATTER_PEER__ADVERTISE: node-3:7000
      SCATTER_AUDIT_COPY: /var/log/scatter/node-3.log
    volumes: ["node-3:/var/lib/scatter", "node-files:/etc/scatter:ro", "node-audit:/var/log/scatter"]

  node-4:
    <<: *node
    pull_policy: never
    environment:
      <<: [*seeds, *memory]
      SCATTER_NODE__ZONE: a
      SCATTER_PEER__ADVERTISE: node-4:7000
      SCATTER_AUDIT_COPY: /var/log/scatter/node-4.log
    volumes: ["node-4:/var/lib/scatter", "node-files:/etc/scatter:ro", "node-audit:/var/log/scatter"]

  node-5:
    <<: *node
    pull_policy: never
    environment:
      <<: [*seeds, *memory]
      SCATTER_NODE__ZONE: b
      SCATTER_PEER__ADVERTISE: node-5:7000
      SCATTER_AUDIT_COPY: /var/log/scatter/node-5.log
    volumes: ["node-5:/var/lib/scatter", "node-files:/etc/scatter:ro", "node-audit:/var/log/scatter"]

  gateway-1:
    <<: *gateway
    build:
      <<: *build
      target: gateway
    environment:
      <<: *seeds
      SCATTER_AUDIT_COPY: /var/log/scatter/gateway-1.log
    ports: ["127.0.0.1:${GATEWAY_1_PORT:-8080}:8080"]

  gateway-2:
    <<: *gateway
    pull_policy: never
    environment:
      <<: *seeds
      SCATTER_AUDIT_COPY: /var/log/scatter/gateway-2.log
    ports: ["127.0.0.1:${GATEWAY_2_PORT:-8082}:8080"]

  admin:
    <<: *program
    image: scatter-admin:${SCATTER_VERSION:?see docker/.env}
    build:
      <<: *build
      target: admin
    environment:
      <<: *seeds
      SCATTER_ADMIN__UI_URL: ":${GATEWAY_1_PORT:-8080}/ui/"
      SCATTER_AUDIT_COPY: /var/log/scatter/admin.log
    healthcheck:
      <<: *healthy
      test: ["CMD", "scatter-admin", "--check", "ready"]
    volumes: ["admin-files:/etc/scatter:ro", "admin-audit:/var/log/scatter"]
    ports: ["127.0.0.1:${ADMIN_PORT:-8081}:8081"]

  ctl:
    <<: *service
    restart: "no"
    profiles: [tools]
    image: scatter-setup:${SCATTER_VERSION:?see docker/.env}
    entrypoint: ["scatter-setup", "ctl"]
    pull_policy: never
    volumes: ["ctl-files:/etc/scatter:ro"]

  # The continuous backup. Its default target is a directory of the host, which `down --volumes` does not delete.
  follow:
    <<: *service
    profiles: [follow]
    depends_on:
      setup: {condition: service_completed_successfully}
      follow-setup: {condition: service_completed_successfully}
    image: scatter-setup:${SCATTER_VERSION:?see docker/.env}
    pull_policy: never
    entrypoint: ["scatter-setup", "ctl"]
    command: backup follow "${BACKUP_TARGET:-/backups}" ${FOLLOW_OPTIONS:---keep-for=7d}
    environment:
      - TMPDIR=/scratch
      - XDG_STATE_HOME=/scratch
      - AWS_ACCESS_KEY_ID
      - AWS_SECRET_ACCESS_KEY
      - AWS_REGION
      - AWS_ENDPOINT_URL
    volumes: ["ctl-files:/etc/scatter:ro", "${BACKUP_VOLUME:-./backups}:/backups", "scratch:/scratch"]

  # Docker creates volumes and directories as root.
  follow-setup:
    <<: *service
    restart: "no"
    profiles: [follow]
    image: scatter-setup:${SCATTER_VERSION:?see docker/.env}
    pull_policy: never
    entrypoint: ["chown", "65532:65532", "/backups", "/scratch"]
    user: "0:0"
    cap_add: [CHOWN]
    network_mode: none
    volumes: ["${BACKUP_VOLUME:-./backups}:/backups", "scratch:/scratch"]

  prometheus:
    <<: *service
    profiles: [monitoring]
    depends_on:
      setup: {condition: service_completed_successfully}
    image: ${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../k8s/chart/alerts:/etc/prometheus/alerts:ro
      - prometheus-files:/etc/scatter:ro
      - prometheus:/prometheus

volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  prometheus:
  authority:
  node-files:
  gateway-files:
  admin-files:
  ctl-files:
  prometheus-files:
  node-audit:
  gateway-audit:
  admin-audit:
  scratch:
  # Used with BACKUP_VOLUME=backups.
  backups:
