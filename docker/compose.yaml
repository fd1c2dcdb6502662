# A secure Tidewire cluster with PostgreSQL, Kafka, Prometheus and Grafana. See docs/guides/containers.md.
#   docker compose -f docker/compose.yaml up --build --wait
name: tidewire

x-tidewire: &tidewire
  # The init service builds the image. Never fetch one of the same name from a registry.
  image: tidewire:compose
  pull_policy: never
  # The freeze-node drill cannot suspend process 1.
  init: true
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  depends_on: &after-init
    init: {condition: service_completed_successfully}

x-healthcheck: &healthcheck
  interval: 5s
  timeout: 10s
  start_period: 2m

x-coordinator: &coordinator
  <<: *tidewire
  command:
    - coordinator
    - --config=/etc/tidewire/coordinator.yaml
    - --http-listen=0.0.0.0:7480
    - --allow-drills
  restart: unless-stopped
  healthcheck:
    <<: *healthcheck
    test: [CMD, tidewire, health, "127.0.0.1:7480"]

x-node: &node
  <<: *tidewire
  command:
    - node
    - --config=/etc/tidewire/node.yaml
    - --http-listen=0.0.0.0:7481
    - --allow-file=/run/postgres-password
    - --allow-drills
  restart: unless-stopped
  # For the temporary files of `task verify`, and for the renewed certificate.
  environment: {TMPDIR: /var/lib/tidewire, STATE_DIRECTORY: /var/lib/tidewire}
  # On SIGTERM a node hands over its shards for up to 20 s.
  stop_grace_period: 45s
  depends_on:
    coordinator-1: {condition: service_started}
    coordinator-2: {condition: service_started}
    coordinator-3: {condition: service_started}
  healthcheck:
    <<: *healthcheck
    test: [CMD, tidewire, health, "127.0.0.1:7481"]

services:
  # Creates the credentials. Each other service mounts only its own.
  init:
    image: tidewire:compose
    pull_policy: never
    build: {context: .., dockerfile: docker/Dockerfile}
    user: "0:0"
    network_mode: none
    entrypoint: [sh, /usr/local/share/compose/init.sh]
    volumes:
      - ./compose:/usr/local/share/compose:ro
      - init:/var/lib/tidewire
      - admin-config:/run/config/admin
      - coordinator-1-config:/run/config/coordinator-1
      - coordinator-2-config:/run/config/coordinator-2
      - coordinator-3-config:/run/config/coordinator-3
      - node-1-config:/run/config/node-1
      - node-2-config:/run/config/node-2
      - node-3-config:/run/config/node-3
      - console-config:/run/console
      - postgres-password:/run/postgres-password
      - grafana-password:/run/grafana-password

  coordinator-1:
    <<: *coordinator
    ports: ["127.0.0.1:7400:7400"]
    volumes: ["coordinator-1-config:/etc/tidewire:ro", "coordinator-1-data:/var/lib/tidewire"]

  coordinator-2:
    <<: *coordinator
    ports: ["127.0.0.1:7401:7400"]
    volumes: ["coordinator-2-config:/etc/tidewire:ro", "coordinator-2-data:/var/lib/tidewire"]

  coordinator-3:
    <<: *coordinator
    ports: ["127.0.0.1:7402:7400"]
    volumes: ["coordinator-3-config:/etc/tidewire:ro", "coordinator-3-data:/var/lib/tidewire"]

  node-1:
    <<: *node
    volumes:
      - node-1-config:/etc/tidewire:ro
      - node-1-data:/var/lib/tidewire
      - postgres-password:/run/postgres-password:ro

  node-2:
    <<: *node
    volumes:
      - node-2-config:/etc/tidewire:ro
      - node-2-data:/var/lib/tidewire
      - postgres-password:/run/postgres-password:ro

  node-3:
    <<: *node
    volumes:
      - node-3-config:/etc/tidewire:ro
      - node-3-data:/var/lib/tidewire
      - postgres-password:/run/postgres-password:ro

  # Users sign in with their own tokens, so the console has only the CA certificate.
  console:
    <<: *tidewire
    # Plain HTTP is acceptable only because the port is published on loopback.
    command: [console, --listen=0.0.0.0:7490, --allow-http]
    restart: unless-stopped
    ports: ["127.0.0.1:7490:7490"]
    environment: &client
      TIDEWIRE_ENDPOINT: https://coordinator-1:7400,https://coordinator-2:7400,https://coordinator-3:7400
      TIDEWIRE_CA: /etc/tidewire/ca.crt
    volumes: ["console-config:/etc/tidewire:ro"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, tidewire, health, "127.0.0.1:7490/healthz"]

  # The CLI with the admin token: docker compose run --rm cli cluster status
  cli:
    <<: *tidewire
    profiles: [cli]
    environment:
      <<: *client
      TIDEWIRE_TOKEN_FILE: /etc/tidewire/admin.token
    working_dir: /usr/local/share/compose
    volumes: ["admin-config:/etc/tidewire:ro", "./compose:/usr/local/share/compose:ro"]

  postgres:
    image: postgres:17.6
    command: [postgres, -c, wal_level=logical]
    restart: unless-stopped
    depends_on: *after-init
    environment:
      POSTGRES_DB: shop
      POSTGRES_PASSWORD_FILE: /run/postgres-password/password
    volumes:
      - ./compose/shop.sql:/docker-entrypoint-initdb.d/shop.sql:ro
      - postgres-password:/run/postgres-password:ro
      - postgres-data:/var/lib/postgresql/data
    healthcheck:
      <<: *healthcheck
      test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres]

  kafka:
    image: apache/kafka:4.4.0
    restart: unless-stopped
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://localhost:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
    volumes: ["kafka-data:/var/lib/kafka/data"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, bash, -c, ": < /dev/tcp/kafka/9092"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus-data:/prometheus

  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    depends_on: *after-init
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/grafana-password/password
    volumes:
      - ./monitoring/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./monitoring/grafana/dashboards:/etc/grafana/dashboards:ro
      - grafana-password:/run/grafana-password:ro
      - grafana-data:/var/lib/grafana

volumes:
  init:
  admin-config:
  console-config:
  coordinator-1-config:
  coordinator-1-data:
  coordinator-2-config:
  coordinator-2-data:
  coordinator-3-config:
  coordinator-3-data:
  node-1-config:
  node-1-data:
  node-2-config:
  node-2-data:
  node-3-config:
  node-3-data:
  postgres-password:
  postgres-data:
  grafana-password:
  grafana-data:
  kafka-data:
  prometheus-data:
