# A cluster of three nodes on one machine:
#
#   NODEDB_PASSWORD=… docker compose --file packaging/compose.yaml up --build
#
# Node N has the ports 64N2 (PostgreSQL), 64N3 (native) and 64N0 (HTTP) of 127.0.0.1.

name: nodedb

x-node: &node
  image: nodedb
  pull_policy: never
  # A node that starts before node1 cannot join, and tries again.
  restart: unless-stopped
  stop_grace_period: 1m
  secrets: [password]
  ulimits:
    nofile: 65536
  depends_on:
    init:
      condition: service_completed_successfully

x-settings: &settings
  NODEDB_SUPERUSER_PASSWORD_FILE: /run/secrets/password
  NODEDB_MEMORY: 1GB

x-joining: &joining
  <<: *node
  entrypoint: [sh, -c]
  command: ['NODEDB_JOIN_TOKEN=$$(cat /var/lib/nodedb-join/token) exec ndb serve --join node1']

services:
  # Makes node1's directory a cluster, once, and leaves the join token for the others.
  init:
    image: nodedb
    build: ..
    entrypoint: [sh, -c]
    command: ['{ ndb cluster token 2>/dev/null || ndb cluster init; } >/var/lib/nodedb-join/token']
    healthcheck:
      disable: true
    volumes: [node1:/var/lib/nodedb, join:/var/lib/nodedb-join]

  node1:
    <<: *node
    environment: {<<: *settings, NODEDB_ADVERTISE: node1}
    ports: ['127.0.0.1:6412:6432', '127.0.0.1:6413:6433', '127.0.0.1:6410:6480']
    volumes: [node1:/var/lib/nodedb]

  node2:
    <<: *joining
    environment: {<<: *settings, NODEDB_ADVERTISE: node2}
    ports: ['127.0.0.1:6422:6432', '127.0.0.1:6423:6433', '127.0.0.1:6420:6480']
    volumes: [node2:/var/lib/nodedb, join:/var/lib/nodedb-join:ro]

  node3:
    <<: *joining
    environment: {<<: *settings, NODEDB_ADVERTISE: node3}
    ports: ['127.0.0.1:6432:6432', '127.0.0.1:6433:6433', '127.0.0.1:6430:6480']
    volumes: [node3:/var/lib/nodedb, join:/var/lib/nodedb-join:ro]

secrets:
  password:
    environment: NODEDB_PASSWORD

volumes:
  node1:
  node2:
  node3:
  join:
