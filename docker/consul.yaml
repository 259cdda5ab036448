# Makes the gateways of compose.yaml also serve Consul's key-value API.
#
#   docker compose -f docker/compose.yaml -f docker/consul.yaml up --wait

services:
  gateway-1:
    environment: &consul
      SCATTER_CONSUL__LISTEN: 0.0.0.0:8500
    ports: ["127.0.0.1:${CONSUL_1_PORT:-8500}:8500"]

  gateway-2:
    environment: *consul
    ports: ["127.0.0.1:${CONSUL_2_PORT:-8502}:8500"]
