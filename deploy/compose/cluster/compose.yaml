# Three nodes for development, without authentication: docker compose up --wait
#
# Kafka clients connect to localhost:9092,localhost:9093,localhost:9094 from the host, and to
# corelog-1:9092,corelog-2:9092,corelog-3:9092 from other containers. The first node publishes the
# schema registry on port 8081, and the console at http://localhost:8080.
name: corelog-cluster

x-node: &node
  image: ${CORELOG_IMAGE:-corelog:latest}
  command:
    - server
    - --quorum=1@corelog-1:9292,2@corelog-2:9292,3@corelog-3:9292
    - --coordinator=0.0.0.0:9292
    # The nodes share one machine, so none of them may size itself for all of it.
    - --shards=1
    - --memory=256MiB
  healthcheck:
    test: [CMD, corelog, health]
    interval: 2s
    timeout: 10s
    retries: 15
    start_period: 60s
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

services:
  corelog-1:
    <<: *node
    ports:
      - 127.0.0.1:9092:19092
      - 127.0.0.1:8080:8080
      - 127.0.0.1:8081:8081
    volumes:
      - data-1:/var/lib/corelog
      - ./corelog-1.toml:/etc/corelog/broker.toml:ro,z
  corelog-2:
    <<: *node
    ports:
      - 127.0.0.1:9093:19092
    volumes:
      - data-2:/var/lib/corelog
      - ./corelog-2.toml:/etc/corelog/broker.toml:ro,z
  corelog-3:
    <<: *node
    ports:
      - 127.0.0.1:9094:19092
    volumes:
      - data-3:/var/lib/corelog
      - ./corelog-3.toml:/etc/corelog/broker.toml:ro,z

volumes:
  data-1:
  data-2:
  data-3:
