# NodeDB, an S3 server (SeaweedFS) and Trino on one machine. docs/guides/lakehouse.md says how to use them.
#
#   export NODEDB_PASSWORD=… BUCKET_SECRET=…
#   docker compose --file packaging/lake/compose.yaml up --build
#
# NodeDB has the ports 6432 (PostgreSQL), 6433 (native) and 6480 (HTTP) of 127.0.0.1, and Trino has 8080. Trino asks for
# no password, and the bucket is reached without TLS. So this is for trying things out.

name: nodedb-lake

x-bucket: &bucket
  AWS_ACCESS_KEY_ID: lake
  AWS_SECRET_ACCESS_KEY: ${BUCKET_SECRET:?choose a secret key for the bucket}
  AWS_ENDPOINT_URL: http://s3:8333
  AWS_REGION: us-east-1

services:
  s3:
    image: chrislusf/seaweedfs:4.18
    command: [server, -s3, -dir=/data, -master.telemetry=false, -master.volumeSizeLimitMB=1000, -volume.max=100]
    environment: *bucket
    volumes: [s3:/data]

  nodedb:
    image: nodedb
    build: ../..
    stop_grace_period: 1m
    environment:
      <<: *bucket
      NODEDB_SUPERUSER_PASSWORD_FILE: /run/secrets/password
      NODEDB_MEMORY: 1GB
    secrets: [password]
    ulimits:
      nofile: 65536
    # The last port is Trino's.
    ports: ['127.0.0.1:6432:6432', '127.0.0.1:6433:6433', '127.0.0.1:6480:6480', '127.0.0.1:8080:8080']
    volumes: [nodedb:/var/lib/nodedb]

  # Creates the bucket, the tablespace "lake", and the role "trino" with a token.
  init:
    image: nodedb
    pull_policy: never
    entrypoint: [sh, /init]
    environment:
      <<: *bucket
      NODEDB_URL: postgres://nodedb@nodedb:6432/nodedb
    secrets: [password]
    healthcheck:
      disable: true
    volumes: [./init:/init:ro, token:/var/lib/nodedb-join]
    depends_on:
      s3:
        condition: service_started
      nodedb:
        condition: service_healthy

  trino:
    image: trinodb/trino:434
    command: [sh, -c, 'NODEDB_TOKEN=$$(cat /run/nodedb/token) exec /usr/lib/trino/bin/run-trino']
    # The volume of the token is closed to other users than nodedb and root.
    user: root
    environment:
      <<: *bucket
      NODEDB_CATALOG_URL: http://127.0.0.1:6480/iceberg
    # NodeDB takes plain HTTP only from its own addresses. On other machines, Trino needs NodeDB's certificate.
    network_mode: service:nodedb
    volumes: [./ndb.properties:/etc/trino/catalog/ndb.properties:ro, token:/run/nodedb:ro]
    depends_on:
      init:
        condition: service_completed_successfully

secrets:
  password:
    environment: NODEDB_PASSWORD

volumes:
  s3:
  nodedb:
  token:
