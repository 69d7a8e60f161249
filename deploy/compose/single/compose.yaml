# One node for development, without authentication: docker compose up --wait
#
# Kafka clients connect to localhost:9092 from the host, and to corelog:9092 from other containers.
# The schema registry is on port 8081, and the console at http://localhost:8080.
name: corelog
services:
  corelog:
    image: ${CORELOG_IMAGE:-corelog:latest}
    command: [dev]
    ports:
      - 127.0.0.1:9092:19092
      - 127.0.0.1:8080:8080
      - 127.0.0.1:8081:8081
    volumes:
      - data:/var/lib/corelog
      - ./corelog.toml:/etc/corelog/broker.toml:ro,z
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
volumes:
  data:
