# Four setups for development, each usable from the host and from containers. See docs/guide/install.md.
#
#   single     redis-cli; console at http://localhost:9121
#   failover   redis-cli -p 6400; console at http://localhost:9011
#   cluster    redis-cli -p 6401, or redis-cli -c -p 7001; console at http://localhost:9001
#   sentinel   redis-cli -p 26380 sentinel get-master-addr-by-name mymaster
#
# The file .env selects the profile and holds the settings. The folder `secrets` holds the password and the certificates.
# .env can also have these variables:
#
# HOLDFAST_IMAGE        local image to run; built from the Dockerfile if it does not exist
# HOLDFAST_BUS_SECRET   shared secret for the cluster bus; without it, any container on the network can use the bus
# SECRETS_DIR           another folder in place of `secrets`
# CHECK_TIMEOUT_S       how long `up` waits for a cluster that neither serves nor loads data
# FAILOVER_TIME_MS      cluster-failover-time; raise it on a very busy machine
# PRIMARY_WAIT_TIME_MS  cluster-primary-wait-time of the failover and cluster profiles; raise it if containers start slowly
# FAILOVER_REPLICAS     2, or 1 to leave one node of the failover profile as a voter without data
# *_PORT                the published ports
# BUILD_IMAGE, RUNTIME_IMAGE, BUILD_COMMAND   for machines that cannot pull images, see the Dockerfile

# Only one service of each profile builds the image.
x-build: &build
  context: .
  args: [BUILD_IMAGE, RUNTIME_IMAGE, BUILD_COMMAND, HOLDFAST_GIT_SHA]

x-common: &common
  image: ${HOLDFAST_IMAGE:-holdfast}
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 1m

x-secrets: &secrets ${SECRETS_DIR:-./secrets}:/secrets:ro

# For containers that keep no data. The image would give them an anonymous volume, which each `down` leaves behind.
x-no-volume: &no-volume /data

x-environment: &environment
  HOLDFAST_TLS: ${HOLDFAST_TLS:-off}
  # The container's own copy of secrets/password. It is empty if there is no password.
  HOLDFAST_PASSWORD_FILE: /etc/holdfast/secret/password

x-clustered: &clustered
  <<: *common
  entrypoint: [compose-node, start-member]
  healthcheck:
    test: compose-node health

# Every `up` runs this check again, and fails with it. Its log says what to do.
x-check: &check
  <<: *common
  restart: "no"
  stop_signal: SIGKILL
  entrypoint: [compose-check]
  environment:
    <<: *environment
    CHECK_TIMEOUT_S: ${CHECK_TIMEOUT_S:-60}
    FLAGS_TO_CHECK: ${HOLDFAST_EXTRA_FLAGS:-}
  volumes: [*secrets]
  tmpfs: *no-volume
  healthcheck: { disable: true }

# The one address of a profile. It only picks a node; any node can serve any request.
x-proxy: &proxy
  <<: *common
  user: redis
  entrypoint: [compose-proxy]
  tmpfs: *no-volume
  healthcheck:
    test: compose-proxy --health

x-failover-node: &failover-node
  <<: *clustered
  profiles: [failover]
  environment:
    <<: *environment
    HOLDFAST_BUS_SECRET: ${HOLDFAST_BUS_SECRET:-}
    HOLDFAST_EXTRA_FLAGS: >-
      --appendonly yes
      --backup-destination /backups
      --admin-port 9121 --admin-bind 0.0.0.0
      --admin-hosts failover-1 failover-2 failover-3
      --cluster-enabled yes
      --cluster-failover-time ${FAILOVER_TIME_MS:-1000}
      --cluster-primary-wait-time ${PRIMARY_WAIT_TIME_MS:-auto}
      --cluster-seeds failover-1:6379,failover-2:6379,failover-3:6379
      --cluster-initial-primaries 1
      --cluster-shards 1
      --cluster-rejoin-on-restart yes
      --cluster-replicas-per-primary ${FAILOVER_REPLICAS:-2}
      --shutdown-on-sigterm failover
      ${HOLDFAST_EXTRA_FLAGS:-}

x-node: &node
  <<: *clustered
  profiles: [cluster]
  environment:
    <<: *environment
    HOLDFAST_BUS_SECRET: ${HOLDFAST_BUS_SECRET:-}
    # The host is redirected to published ports. Containers are redirected to container addresses.
    HOLDFAST_EXTRA_FLAGS: >-
      --appendonly yes
      --backup-destination /backups
      --admin-port 9121 --admin-bind 0.0.0.0
      --admin-hosts node-1 node-2 node-3 node-4 node-5 node-6
      --cluster-enabled yes
      --cluster-failover-time ${FAILOVER_TIME_MS:-1000}
      --cluster-primary-wait-time ${PRIMARY_WAIT_TIME_MS:-auto}
      --cluster-seeds node-1:6379,node-2:6379,node-3:6379,node-4:6379,node-5:6379,node-6:6379
      --cluster-initial-primaries 3
      --cluster-replicas-per-primary 1
      --cluster-shards auto
      --cluster-rejoin-on-restart yes
      --shutdown-on-sigterm failover
      --cluster-announce-client-external-only yes
      ${HOLDFAST_EXTRA_FLAGS:-}

x-member: &member
  <<: *common
  profiles: [sentinel]
  user: redis
  entrypoint: [compose-sentinel-member]
  environment:
    MEMBERS: >-
      server-1:${SERVER_1_PORT:-6380}
      server-2:${SERVER_2_PORT:-6381}
      server-3:${SERVER_3_PORT:-6382}
      sentinel-1:${SENTINEL_1_PORT:-26380}
      sentinel-2:${SENTINEL_2_PORT:-26381}
      sentinel-3:${SENTINEL_3_PORT:-26382}

services:
  holdfast:
    <<: *common
    profiles: [single]
    build: *build
    entrypoint: [compose-node, start]
    command: --appendonly yes --backup-destination /backups --admin-port 9121 --admin-bind 0.0.0.0 --admin-hosts holdfast
    environment:
      <<: *environment
      HOLDFAST_EXTRA_FLAGS: ${HOLDFAST_EXTRA_FLAGS:-}
    ports:
      - 127.0.0.1:${SINGLE_PORT:-6379}:6379
      - 127.0.0.1:${SINGLE_TLS_PORT:-6479}:6479
      - 127.0.0.1:${SINGLE_ADMIN_PORT:-9121}:9121
    volumes: ["holdfast:/data", "single-backups:/backups", *secrets]

  failover:
    <<: *proxy
    profiles: [failover]
    command: &failover-nodes [failover-1, failover-2, failover-3]
    depends_on: { failover-check: { condition: service_completed_successfully } }
    ports: ["127.0.0.1:${FAILOVER_PORT:-6400}:6379", "127.0.0.1:${FAILOVER_TLS_PORT:-6500}:6479"]
  failover-check:
    <<: *check
    profiles: [failover]
    command: *failover-nodes
    depends_on: *failover-nodes
  failover-1:
    <<: *failover-node
    command: --cluster-announce-human-nodename failover-1
    build: *build
    ports: ["127.0.0.1:${FAILOVER_1_ADMIN_PORT:-9011}:9121"]
    volumes: ["failover-1:/data", "failover-backups:/backups", *secrets]
  failover-2:
    <<: *failover-node
    command: --cluster-announce-human-nodename failover-2
    ports: ["127.0.0.1:${FAILOVER_2_ADMIN_PORT:-9012}:9121"]
    volumes: ["failover-2:/data", "failover-backups:/backups", *secrets]
  failover-3:
    <<: *failover-node
    command: --cluster-announce-human-nodename failover-3
    ports: ["127.0.0.1:${FAILOVER_3_ADMIN_PORT:-9013}:9121"]
    volumes: ["failover-3:/data", "failover-backups:/backups", *secrets]

  cluster:
    <<: *proxy
    profiles: [cluster]
    command: &nodes [node-1, node-2, node-3, node-4, node-5, node-6]
    depends_on: { cluster-check: { condition: service_completed_successfully } }
    ports: ["127.0.0.1:${CLUSTER_PORT:-6401}:6379", "127.0.0.1:${CLUSTER_TLS_PORT:-6501}:6479"]
  cluster-check:
    <<: *check
    profiles: [cluster]
    command: *nodes
    depends_on: *nodes
  # The zones and machines are only labels here. They show how a cluster places its copies.
  node-1:
    <<: *node
    build: *build
    command: >-
      --cluster-announce-human-nodename node-1 --cluster-host-id node-1 --availability-zone zone-1
      --cluster-announce-client-ipv4 127.0.0.1 --cluster-announce-client-port ${NODE_1_PORT:-7001}
      --cluster-announce-client-tls-port ${NODE_1_TLS_PORT:-7101}
    ports:
      - 127.0.0.1:${NODE_1_PORT:-7001}:6379
      - 127.0.0.1:${NODE_1_TLS_PORT:-7101}:6479
      - 127.0.0.1:${NODE_1_ADMIN_PORT:-9001}:9121
    volumes: ["node-1:/data", "cluster-backups:/backups", *secrets]
  node-2:
    <<: *node
    command: >-
      --cluster-announce-human-nodename node-2 --cluster-host-id node-2 --availability-zone zone-2
      --cluster-announce-client-ipv4 127.0.0.1 --cluster-announce-client-port ${NODE_2_PORT:-7002}
      --cluster-announce-client-tls-port ${NODE_2_TLS_PORT:-7102}
    ports:
      - 127.0.0.1:${NODE_2_PORT:-7002}:6379
      - 127.0.0.1:${NODE_2_TLS_PORT:-7102}:6479
      - 127.0.0.1:${NODE_2_ADMIN_PORT:-9002}:9121
    volumes: ["node-2:/data", "cluster-backups:/backups", *secrets]
  node-3:
    <<: *node
    command: >-
      --cluster-announce-human-nodename node-3 --cluster-host-id node-3 --availability-zone zone-3
      --cluster-announce-client-ipv4 127.0.0.1 --cluster-announce-client-port ${NODE_3_PORT:-7003}
      --cluster-announce-client-tls-port ${NODE_3_TLS_PORT:-7103}
    ports:
      - 127.0.0.1:${NODE_3_PORT:-7003}:6379
      - 127.0.0.1:${NODE_3_TLS_PORT:-7103}:6479
      - 127.0.0.1:${NODE_3_ADMIN_PORT:-9003}:9121
    volumes: ["node-3:/data", "cluster-backups:/backups", *secrets]
  node-4:
    <<: *node
    command: >-
      --cluster-announce-human-nodename node-4 --cluster-host-id node-4 --availability-zone zone-1
      --cluster-announce-client-ipv4 127.0.0.1 --cluster-announce-client-port ${NODE_4_PORT:-7004}
      --cluster-announce-client-tls-port ${NODE_4_TLS_PORT:-7104}
    ports:
      - 127.0.0.1:${NODE_4_PORT:-7004}:6379
      - 127.0.0.1:${NODE_4_TLS_PORT:-7104}:6479
      - 127.0.0.1:${NODE_4_ADMIN_PORT:-9004}:9121
    volumes: ["node-4:/data", "cluster-backups:/backups", *secrets]
  node-5:
    <<: *node
    command: >-
      --cluster-announce-human-nodename node-5 --cluster-host-id node-5 --availability-zone zone-2
      --cluster-announce-client-ipv4 127.0.0.1 --cluster-announce-client-port ${NODE_5_PORT:-7005}
      --cluster-announce-client-tls-port ${NODE_5_TLS_PORT:-7105}
    ports:
      - 127.0.0.1:${NODE_5_PORT:-7005}:6379
      - 127.0.0.1:${NODE_5_TLS_PORT:-7105}:6479
      - 127.0.0.1:${NODE_5_ADMIN_PORT:-9005}:9121
    volumes: ["node-5:/data", "cluster-backups:/backups", *secrets]
  node-6:
    <<: *node
    command: >-
      --cluster-announce-human-nodename node-6 --cluster-host-id node-6 --availability-zone zone-3
      --cluster-announce-client-ipv4 127.0.0.1 --cluster-announce-client-port ${NODE_6_PORT:-7006}
      --cluster-announce-client-tls-port ${NODE_6_TLS_PORT:-7106}
    ports:
      - 127.0.0.1:${NODE_6_PORT:-7006}:6379
      - 127.0.0.1:${NODE_6_TLS_PORT:-7106}:6479
      - 127.0.0.1:${NODE_6_ADMIN_PORT:-9006}:9121
    volumes: ["node-6:/data", "cluster-backups:/backups", *secrets]
  # Every two of these nodes form another shard. They have no published ports. When they stop
  # together, they first hand their data to the other nodes, which is why they depend on those.
  extra:
    <<: *node
    deploy: { replicas: "${EXTRA_NODES:-0}" }
    depends_on: *nodes
    entrypoint: [compose-extra-node]
    command: --cluster-drain-on-sigterm yes
    stop_grace_period: 1h
    volumes: ["extra:/data", "cluster-backups:/backups", *secrets]

  server-1:
    <<: *member
    build: *build
    command: server-1
    ports: ["127.0.0.1:${SERVER_1_PORT:-6380}:${SERVER_1_PORT:-6380}"]
    volumes: ["server-1:/data"]
  server-2:
    <<: *member
    command: server-2
    ports: ["127.0.0.1:${SERVER_2_PORT:-6381}:${SERVER_2_PORT:-6381}"]
    volumes: ["server-2:/data"]
  server-3:
    <<: *member
    command: server-3
    ports: ["127.0.0.1:${SERVER_3_PORT:-6382}:${SERVER_3_PORT:-6382}"]
    volumes: ["server-3:/data"]
  sentinel-1:
    <<: *member
    depends_on: [server-1, server-2, server-3]
    command: sentinel-1
    ports: ["127.0.0.1:${SENTINEL_1_PORT:-26380}:${SENTINEL_1_PORT:-26380}"]
    volumes: ["sentinel-1:/data"]
  sentinel-2:
    <<: *member
    depends_on: [server-1, server-2, server-3]
    command: sentinel-2
    ports: ["127.0.0.1:${SENTINEL_2_PORT:-26381}:${SENTINEL_2_PORT:-26381}"]
    volumes: ["sentinel-2:/data"]
  sentinel-3:
    <<: *member
    depends_on: [server-1, server-2, server-3]
    command: sentinel-3
    ports: ["127.0.0.1:${SENTINEL_3_PORT:-26382}:${SENTINEL_3_PORT:-26382}"]
    volumes: ["sentinel-3:/data"]
  # A container with `network_mode: service:sentinel-client` can use the same addresses as the host.
  sentinel-client:
    <<: *member
    command: sentinel-client
    tmpfs: *no-volume
    healthcheck:
      test: redis-cli -p ${SENTINEL_1_PORT:-26380} sentinel ckquorum mymaster | grep ^OK

volumes:
  holdfast:
  single-backups:
  failover-backups:
  cluster-backups:
  failover-1:
  failover-2:
  failover-3:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  node-6:
  extra:
  server-1:
  server-2:
  server-3:
  sentinel-1:
  sentinel-2:
  sentinel-3:
