# Three nodes of Vaylix on this machine, to be tried out and broken by hand: docs/demo.md is a tour.
#
#   docker compose up -d --build                    the cluster
#   docker compose --profile lb up -d        ... and HAProxy in front of it
#   docker compose --profile observability up -d    ... and Prometheus
#   VAYLIX_TLS=auto docker compose up -d     all of it with TLS; docs/deployment.md says how
#   docker compose --profile tls up -d       the same with certificates in files
#   docker compose --profile archive up -d   all of it with a continuous archive in a volume
#   docker compose --profile fourth --profile lb --profile observability --profile tls --profile archive down -v    everything away, the data too
#
# Ports are published on loopback alone, because the default password is public. VAYLIX_PASSWORD in the file .env is another one; in the
# environment alone, it would be the known one again after the next `docker compose up` without it.

x-environment: &environment
  VAYLIX_CLUSTER_PEERS: n1@n1:9173,n2@n2:9173,n3@n3:9173
  VAYLIX_CLUSTER_SECRET_FILE: /run/vaylix/cluster-secret
  VAYLIX_METRICS_BIND: 0.0.0.0:9176
  # HAProxy and Prometheus ask there, and do not know whether the nodes speak TLS.
  VAYLIX_METRICS_WITHOUT_TLS: "true"
  # VAYLIX_ETCD_PORT=2379 in the file .env turns etcd's API on, for containers in the network `vaylix`.
  VAYLIX_ETCD_PORT: ${VAYLIX_ETCD_PORT:-}
  VAYLIX_ETCD_BIND: 0.0.0.0
  # VAYLIX_FLAGS_PORT=8015 does the same for the providers of OpenFeature.
  VAYLIX_FLAGS_PORT: ${VAYLIX_FLAGS_PORT:-}
  VAYLIX_FLAGS_BIND: 0.0.0.0
  # file:///mnt/archive rebuilds the cluster if the volumes of all nodes are empty.
  VAYLIX_RESTORE_FROM: ${VAYLIX_RESTORE_FROM:-}
  VAYLIX_RESTORE_AT: ${VAYLIX_RESTORE_AT:-}
  VAYLIX_RESTORE_CLOCK: ${VAYLIX_RESTORE_CLOCK:-}
  VAYLIX_RESTORE_CLUSTER: ${VAYLIX_RESTORE_CLUSTER:-}
  # The certificate authority that the nodes trust, with TLS.
  SSL_CERT_FILE: /run/vaylix/ca.pem
  VAYLIX_USER: vaylix
  VAYLIX_PASSWORD: ${VAYLIX_PASSWORD:-vaylix}
  # What follows is for vaylix-client and vaylixctl inside the containers.
  VAYLIX_URL: vaylix://n1,n2,n3
  VAYLIXCTL_ENDPOINTS: n1:9174,n2:9174,n3:9174
  # Below it they find whether to speak TLS.
  XDG_CONFIG_HOME: /run/vaylix

# What every container of the image has, and no more.
x-container: &container
  image: ${VAYLIX_IMAGE:-vaylix:latest}
  # The service `secrets` builds or pulls it, once for all.
  pull_policy: never
  read_only: true
  security_opt:
    - no-new-privileges:true
  cap_drop:
    - ALL
  # For vaylix-init, which gives the volume to the server and becomes its user. The server itself has none.
  cap_add:
    - CHOWN
    - DAC_OVERRIDE
    - SETGID
    - SETUID

x-node: &node
  <<: *container
  depends_on:
    settings:
      condition: service_completed_successfully
  # A leader that stops transfers leadership first; every node takes a snapshot.
  stop_grace_period: 30s
  # Healthy: the node serves clients. This needs no login.
  healthcheck: &healthcheck
    test: ["CMD", "vaylixctl", "health", "--endpoint", "localhost:9174"]
    interval: 2s
    timeout: 3s
    retries: 5
    start_period: 30s

# Makes what the nodes share, and ends. What is there is kept.
x-provision: &provision
  <<: *container
  network_mode: none
  healthcheck:
    disable: true
  environment:
    # The directory that is given to the server's user.
    VAYLIX_DATA_DIR: /run/vaylix
    VAYLIX_BACKUP_DIR: /run/vaylix
  volumes:
    - shared:/run/vaylix
  # It needs no data directory: without this, each container would leave a volume of its own behind.
  tmpfs:
    - /var/lib/vaylix

services:
  n1:
    <<: *node
    container_name: vaylix-n1
    environment:
      <<: *environment
      VAYLIX_NODE_ID: n1
      VAYLIX_CONFIG: /run/vaylix/n1.toml
    ports:
      - 127.0.0.1:${VAYLIX_N1_PORT:-9173}:9173
      - 127.0.0.1:${VAYLIX_N1_ADMIN_PORT:-9174}:9174
    volumes:
      - n1:/var/lib/vaylix
      - shared:/run/vaylix:ro
      - archive:/mnt/archive

  n2:
    <<: *node
    container_name: vaylix-n2
    environment:
      <<: *environment
      VAYLIX_NODE_ID: n2
      VAYLIX_CONFIG: /run/vaylix/n2.toml
    ports:
      - 127.0.0.1:${VAYLIX_N2_PORT:-9183}:9173
      - 127.0.0.1:${VAYLIX_N2_ADMIN_PORT:-9184}:9174
    volumes:
      - n2:/var/lib/vaylix
      - shared:/run/vaylix:ro
      - archive:/mnt/archive

  n3:
    <<: *node
    container_name: vaylix-n3
    environment:
      <<: *environment
      VAYLIX_NODE_ID: n3
      VAYLIX_CONFIG: /run/vaylix/n3.toml
    ports:
      - 127.0.0.1:${VAYLIX_N3_PORT:-9193}:9173
      - 127.0.0.1:${VAYLIX_N3_ADMIN_PORT:-9194}:9174
    volumes:
      - n3:/var/lib/vaylix
      - shared:/run/vaylix:ro
      - archive:/mnt/archive

  # A fourth node, which the tour takes in. It knows where to ask, and waits until it is made a member.
  n4:
    <<: *node
    profiles: [fourth]
    container_name: vaylix-n4
    environment:
      <<: *environment
      VAYLIX_NODE_ID: n4
      VAYLIX_CONFIG: /run/vaylix/n4.toml
      VAYLIX_REPLICATION_ADVERTISE_ADDR: n4:9173
    volumes:
      - n4:/var/lib/vaylix
      - shared:/run/vaylix:ro
      - archive:/mnt/archive

  # Turns history on for the keys under config/, masks the passwords among them, and ends.
  history:
    <<: *container
    container_name: vaylix-history
    depends_on: [n1, n2, n3]
    # It fails until a node leads. To wait for healthy nodes instead would fail every `up` while one is broken.
    restart: on-failure:10
    healthcheck:
      disable: true
    environment: *environment
    volumes:
      - shared:/run/vaylix:ro
    tmpfs:
      - /var/lib/vaylix
    command: ["vaylixctl", "prefix", "set", "config/", "--secret", "*password"]

  # The cluster's secret.
  secrets:
    <<: *provision
    container_name: vaylix-secrets
    pull_policy: if_not_present
    build:
      context: .
      # Other bases than those of the Dockerfile, where their registries cannot be reached.
      args:
        BUILDER_IMAGE: ${VAYLIX_BUILDER_IMAGE:-}
        RUNTIME_IMAGE: ${VAYLIX_RUNTIME_IMAGE:-}
    command: ["vaylix", "provision", "--dir", "/run/vaylix"]

  # Certificates, and settings that name them: without TLS, unless VAYLIX_TLS is `auto` or there are settings already.
  settings:
    <<: *provision
    container_name: vaylix-settings
    depends_on:
      secrets:
        condition: service_completed_successfully
    command: ["vaylix", "provision", "--dir", "/run/vaylix", "--tls-host", "n1", "--tls-host", "n2", "--tls-host", "n3",
              "--tls-host", "n4", "--tls-name", "haproxy", "--settings", "${VAYLIX_TLS:-plain}"]

  # The same with TLS. A profile can add services, and change none: so this one waits for nothing, and has written its settings
  # before `settings`, which waits for `secrets`, looks for some.
  tls:
    <<: *provision
    profiles: [tls]
    container_name: vaylix-tls
    command: ["vaylix", "provision", "--dir", "/run/vaylix", "--tls-host", "n1", "--tls-host", "n2", "--tls-host", "n3",
              "--tls-host", "n4", "--tls-name", "haproxy", "--settings", "tls"]

  # A key, and settings for an archive. As `tls`, it waits for nothing.
  archive:
    <<: *provision
    profiles: [archive]
    container_name: vaylix-archive
    environment:
      VAYLIX_DATA_DIR: /run/vaylix
      # So that this volume is given to the server's user too.
      VAYLIX_BACKUP_DIR: /mnt/archive
    volumes:
      - shared:/run/vaylix
      - archive:/mnt/archive
    command: ["vaylix", "provision", "--dir", "/run/vaylix", "--tls-host", "n1", "--tls-host", "n2", "--tls-host", "n3",
              "--tls-host", "n4", "--tls-name", "haproxy", "--settings", "plain", "--archive", "file:///mnt/archive"]

  # Writes on port 9273 reach the leader, reads on 9275 any node that is up to date.
  haproxy:
    image: ${HAPROXY_IMAGE:-docker.io/library/haproxy:3.2-alpine}
    profiles: [lb]
    container_name: vaylix-haproxy
    depends_on: [n1, n2, n3]
    environment:
      VAYLIX_N1_ADMIN_PORT: 9176
      VAYLIX_N2_ADMIN_PORT: 9176
      VAYLIX_N3_ADMIN_PORT: 9176
    ports:
      - 127.0.0.1:${VAYLIX_WRITES_PORT:-9273}:9173
      - 127.0.0.1:${VAYLIX_READS_PORT:-9275}:9175
    volumes:
      - ./deploy/haproxy:/usr/local/etc/haproxy:ro

  prometheus:
    image: ${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}
    profiles: [observability]
    container_name: vaylix-prometheus
    depends_on: [n1, n2, n3]
    ports:
      - 127.0.0.1:${VAYLIX_PROMETHEUS_PORT:-9090}:9090
    volumes:
      - ./deploy/prometheus:/etc/prometheus:ro

networks:
  default:
    name: vaylix

volumes:
  n1:
  n2:
  n3:
  n4:
  shared:
  archive:
