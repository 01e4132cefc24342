# An image with the node and the CLI. Build it with: docker build -f deploy/Dockerfile -t pyredis-cluster .
# It expects the secrets of docs/guides/deployment.md in /etc/pyredis. For any other node, use --entrypoint pyredis-node.
# A SIGTERM in about the first 20 ms is lost, before process 1 can handle it. `docker run --init` shortens that window.
# This file has been built by podman, but never by the Docker engine.
FROM python:3.15-slim AS build
# pip builds the C extension if it finds a compiler, and silently skips it otherwise.
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
WORKDIR /source
COPY pyproject.toml README.md LICENSE MANIFEST.in ./
COPY cluster cluster
COPY node node
COPY gossip gossip
COPY client client
RUN python -m venv /opt/pyredis && /opt/pyredis/bin/pip install --no-cache-dir '.[search,timeseries]'
# Fail the build if the C extension is missing.
RUN /opt/pyredis/bin/python -c "import pyredis_cluster.node.server.data_node; \
    from pyredis_cluster.node.native.binding import native, describe_extension; assert native, describe_extension()"

FROM python:3.15-slim
RUN useradd --system --uid 10001 --home-dir /data --create-home pyredis
COPY --from=build /opt/pyredis /opt/pyredis
COPY deploy/conf/cluster-node.conf deploy/start-node.sh /opt/pyredis/
ENV PATH=/opt/pyredis/bin:$PATH PYTHONUNBUFFERED=1
USER pyredis
WORKDIR /data
VOLUME /data
# The client port, the cluster bus over TCP and UDP, and metrics and probes.
EXPOSE 6379/tcp 16379/tcp 16379/udp 9121/tcp
# On SIGTERM, the default stop signal, a primary fails over to a replica before it exits.
ENTRYPOINT ["/opt/pyredis/start-node.sh", "6379", "--metrics-port=9121"]
# The image has no curl, and starting Python is too slow on a busy host.
HEALTHCHECK --interval=10s --timeout=5s --start-period=300s \
    CMD ["bash", "-ec", "exec <>/dev/tcp/127.0.0.1/9121; printf 'GET /readyz HTTP/1.0\\r\\n\\r\\n' >&0; \
    answer=$(tail -n 1); echo $answer; [[ $answer = ok ]]"]
