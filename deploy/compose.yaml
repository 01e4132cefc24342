# Six nodes (three shards with one replica each) and a service that creates the cluster.
# Generate the secret once. Compose reads it from .env:
#   echo "PYREDIS_CLUSTER_SECRET=$(python3 -c 'import secrets; print(secrets.token_hex(32))')" > deploy/.env
#   docker compose -f deploy/compose.yaml up --build --detach
#   docker compose -f deploy/compose.yaml run --rm create status --cluster 10.89.7.11:6379
# To restart nodes without losing writes, wait until each one is healthy before you restart the next:
#   docker compose -f deploy/compose.yaml up --force-recreate --no-deps --wait node-1
# Clients follow redirects to the nodes' addresses, so they must run in this network or on a Linux host.
# This file is checked statically, and has never run under Docker Compose.

name: pyredis-cluster

x-node: &node
  image: pyredis-cluster
  command: [/etc/pyredis/redis.conf, --cluster-secret-file, /run/secrets/cluster-secret]
  # The node does not run as root, and some Compose versions make secrets readable only by root by default.
  secrets: [{source: cluster-secret, mode: 0444}]
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 200
  ulimits:
    nofile: 65536

services:
  node-1:
    <<: *node
    # Only one service builds the image, because parallel builds of the same image conflict.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    volumes: [node-1:/data]
    networks: {cluster: {ipv4_address: 10.89.7.11}}
  node-2:
    <<: *node
    volumes: [node-2:/data]
    networks: {cluster: {ipv4_address: 10.89.7.12}}
  node-3:
    <<: *node
    volumes: [node-3:/data]
    networks: {cluster: {ipv4_address: 10.89.7.13}}
  node-4:
    <<: *node
    volumes: [node-4:/data]
    networks: {cluster: {ipv4_address: 10.89.7.14}}
  node-5:
    <<: *node
    volumes: [node-5:/data]
    networks: {cluster: {ipv4_address: 10.89.7.15}}
  node-6:
    <<: *node
    volumes: [node-6:/data]
    networks: {cluster: {ipv4_address: 10.89.7.16}}

  # Runs on every `up`. It completes a partly created cluster and leaves a complete one unchanged.
  create:
    image: pyredis-cluster
    entrypoint: [pyredis-cluster]
    command:
      - create
      - --replicas=1
      - --wait=120
      - 10.89.7.11:6379
      - 10.89.7.12:6379
      - 10.89.7.13:6379
      - 10.89.7.14:6379
      - 10.89.7.15:6379
      - 10.89.7.16:6379
    restart: "no"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    healthcheck: {disable: true}
    networks: [cluster]
    depends_on:
      node-1: {condition: service_started}
      node-2: {condition: service_started}
      node-3: {condition: service_started}
      node-4: {condition: service_started}
      node-5: {condition: service_started}
      node-6: {condition: service_started}

networks:
  cluster:
    ipam:
      config:
        - subnet: 10.89.7.0/24

volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  node-6:

secrets:
  cluster-secret:
    environment: PYREDIS_CLUSTER_SECRET
