# A cluster of three primaries with one replica each. It forms automatically.
#
#   docker-compose up -d
#   docker-compose exec node-1 /usr/local/bin/holdfast healthcheck
#
# Clients must be on the containers' network, because the nodes advertise addresses on that network. For example:
#
#   docker run --rm -it --network PROJECT_default redis:7 redis-cli -c -h node-1
#
# Each node stores its identity on its own volume, so containers can be stopped, removed and recreated with new
# addresses. See docs/cluster.md for details.
#
# HOLDFAST_IMAGE        image to run; built from the Dockerfile if it does not exist
# HOLDFAST_BUS_SECRET   shared secret for the cluster bus; without it, any host on the network can use the bus
# BUILD_IMAGE, RUNTIME_IMAGE, BUILD_COMMAND   for machines that cannot pull images, see the Dockerfile
version: "3.4"

x-node: &node
  image: ${HOLDFAST_IMAGE:-holdfast}
  build:
    context: .
    args:
      BUILD_IMAGE: ${BUILD_IMAGE:-rust:1-bookworm}
      RUNTIME_IMAGE: ${RUNTIME_IMAGE:-debian:bookworm-slim}
      BUILD_COMMAND: ${BUILD_COMMAND:-cargo build --profile dist --locked -p holdfast}
  # The image's unprivileged user.
  user: "999:999"
  restart: unless-stopped
  healthcheck:
    test: ["CMD", "/usr/local/bin/holdfast", "healthcheck"]
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 30s
  command:
    - --cluster-enabled
    - "yes"
    # The first seed creates the cluster, and the other nodes join it.
    - --cluster-seeds
    - node-1:6379,node-2:6379,node-3:6379,node-4:6379,node-5:6379,node-6:6379
    - --cluster-initial-primaries
    - "3"
    - --cluster-replicas-per-primary
    - "1"
    - --cluster-bus-secret
    - "${HOLDFAST_BUS_SECRET:-}"
    - --appendonly
    - "yes"

services:
  node-1:
    <<: *node
    volumes: ["node-1:/data"]
  node-2:
    <<: *node
    volumes: ["node-2:/data"]
  node-3:
    <<: *node
    volumes: ["node-3:/data"]
  node-4:
    <<: *node
    volumes: ["node-4:/data"]
  node-5:
    <<: *node
    volumes: ["node-5:/data"]
  node-6:
    <<: *node
    volumes: ["node-6:/data"]

volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  node-6:
