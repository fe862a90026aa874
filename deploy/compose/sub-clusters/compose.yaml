# Three nodes that store the data, and two that serve clients. docs/getting-started/containers.md explains how to start them.
#     BIFRUST_MQTT_ADDRESS=127.0.0.1 BIFRUST_FIRST_PASSWORD=... BIFRUST_CLUSTER_KEY=... docker compose up -d --wait
# The first start builds the image if it is missing; `docker compose build` builds it again after a change.
# To use another image, set BIFRUST_IMAGE and add --no-build, so that a failed download does not start a build.
# The names of the volumes depend on this name.
name: bifrust-sub-clusters

x-node: &node
  image: ${BIFRUST_IMAGE:-bifrust:0.6.0}
  restart: unless-stopped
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

x-environment: &environment
  BIFRUST_FIRST_USER: ${BIFRUST_FIRST_USER:-first}
  BIFRUST_FIRST_PASSWORD: ${BIFRUST_FIRST_PASSWORD:-}
  # The names under which other containers may use the API.
  BIFRUST__API__HOSTS: mqtt1,mqtt2
  # Without it, nobody can read /metrics.
  BIFRUST__API__METRICS_TOKEN: ${BIFRUST_METRICS_TOKEN:-}
  BIFRUST__CLUSTER__BIND: 0.0.0.0:8092
  BIFRUST__CLUSTER__KEY: ${BIFRUST_CLUSTER_KEY:-}
  BIFRUST__CLUSTER__SEEDS: store1:8092,store2:8092,store3:8092

# These three nodes form the cluster. All others only join it, and so have no `expect`.
x-store-environment: &store-environment
  <<: *environment
  BIFRUST__CLUSTER__ROLES: store
  BIFRUST__CLUSTER__EXPECT: "3"

# The volumes of these nodes have only their ids.
x-mqtt-environment: &mqtt-environment
  <<: *environment
  BIFRUST__CLUSTER__ROLES: mqtt

# No service depends on another one: new nodes become healthy only together.
# The API has no TLS here, so only this machine reaches it.
services:
  store1:
    <<: *node
    # One service builds the image for all.
    build: ../../..
    hostname: store1
    environment:
      <<: *store-environment
      BIFRUST__CLUSTER__ADVERTISE: store1:8092
    volumes: ["data1:/var/lib/bifrust"]
  store2:
    <<: *node
    hostname: store2
    environment:
      <<: *store-environment
      BIFRUST__CLUSTER__ADVERTISE: store2:8092
    volumes: ["data2:/var/lib/bifrust"]
  store3:
    <<: *node
    hostname: store3
    environment:
      <<: *store-environment
      BIFRUST__CLUSTER__ADVERTISE: store3:8092
    volumes: ["data3:/var/lib/bifrust"]
  mqtt1:
    <<: *node
    hostname: mqtt1
    environment:
      <<: *mqtt-environment
      BIFRUST__CLUSTER__ADVERTISE: mqtt1:8092
    ports:
      - "${BIFRUST_MQTT_ADDRESS:?set it to 127.0.0.1 for this machine, or to 0.0.0.0 to take passwords without TLS from the network}:1883:1883"
      - "127.0.0.1:8091:8091"
    volumes: ["mqtt1:/var/lib/bifrust"]
  mqtt2:
    <<: *node
    hostname: mqtt2
    environment:
      <<: *mqtt-environment
      BIFRUST__CLUSTER__ADVERTISE: mqtt2:8092
    ports: ["${BIFRUST_MQTT_ADDRESS:?}:1884:1883", "127.0.0.1:8191:8091"]
    volumes: ["mqtt2:/var/lib/bifrust"]

volumes:
  data1:
  data2:
  data3:
  mqtt1:
  mqtt2:
