# Six nodes, and a watcher that repairs their cluster once `apply --create` has formed it.
# See docs/guides/deployment.md.

name: pyredis-cluster

x-files: &files ../deployment/etc:/etc/pyredis:ro

x-service: &service
  image: pyredis-cluster
  pull_policy: never
  # As process 1, the shell and Python would ignore a SIGTERM while they start.
  init: true
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 200

services:
  apply:
    <<: *service
    # Only one service builds the image, because parallel builds of the same image conflict.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    entrypoint: [pyredis-cluster]
    command: [apply, /etc/pyredis/cluster.toml, --watch, --tls, --cacert=/etc/pyredis/ca.crt]
    volumes: [*files]
    healthcheck: {disable: true}
    stop_grace_period: 1s
  node-1:
    <<: *service
    command: [--cluster-announce-hostname=node-1]
    volumes: [*files, "node-1:/data"]
  node-2:
    <<: *service
    command: [--cluster-announce-hostname=node-2]
    volumes: [*files, "node-2:/data"]
  node-3:
    <<: *service
    command: [--cluster-announce-hostname=node-3]
    volumes: [*files, "node-3:/data"]
  node-4:
    <<: *service
    command: [--cluster-announce-hostname=node-4]
    volumes: [*files, "node-4:/data"]
  node-5:
    <<: *service
    command: [--cluster-announce-hostname=node-5]
    volumes: [*files, "node-5:/data"]
  node-6:
    <<: *service
    command: [--cluster-announce-hostname=node-6]
    volumes: [*files, "node-6:/data"]

volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  node-6:
