# One node. Start it with: BIFRUST_MQTT_ADDRESS=127.0.0.1 BIFRUST_FIRST_PASSWORD=... docker compose up -d --wait
# docs/getting-started/containers.md explains the settings.
# The first start builds the image if it is missing; `docker compose build` builds it again after a change.
# To use another image, set BIFRUST_IMAGE and add --no-build, so that a failed download does not start a build.
# The names of the volumes depend on this name.
name: bifrust

services:
  bifrust:
    image: ${BIFRUST_IMAGE:-bifrust:0.6.0}
    build: ../../..
    restart: unless-stopped
    environment:
      BIFRUST_FIRST_USER: ${BIFRUST_FIRST_USER:-first}
      BIFRUST_FIRST_PASSWORD: ${BIFRUST_FIRST_PASSWORD:-}
      # The names under which other containers may use the API.
      BIFRUST__API__HOSTS: bifrust
      # Without it, nobody can read /metrics.
      BIFRUST__API__METRICS_TOKEN: ${BIFRUST_METRICS_TOKEN:-}
    ports:
      - "${BIFRUST_MQTT_ADDRESS:?set it to 127.0.0.1 for this machine, or to 0.0.0.0 to take passwords without TLS from the network}:1883:1883"
      - "${BIFRUST_MQTT_ADDRESS:?}:8083:8083"
      # The API has no TLS here, so only this machine reaches it.
      - 127.0.0.1:8091:8091
    volumes:
      - data:/var/lib/bifrust
    healthcheck:
      test: [CMD, /usr/bin/bifrust, health]
      interval: 10s
      timeout: 8s
      start_period: 60s
    # Longer than limits.stop_seconds, so that the node can close its connections.
    stop_grace_period: 15s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits:
      # A core dump would have secrets from memory.
      core: 0

volumes:
  data:
