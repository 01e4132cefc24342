#!/bin/sh
# Install this checkout and deployment/etc, and start this host's nodes and a watcher: install.sh HOST [ZONE]
# HOST is its name in cluster.toml. Running nodes are not restarted. See docs/guides/deployment.md.
set -eu
host=${1:?Usage: install.sh HOST [ZONE]}
cd "$(dirname "$0")/../.."

units=$(python3 - "$host" <<'END'
import pathlib, socket, sys, tomllib

host = sys.argv[1]
nodes = tomllib.loads(pathlib.Path("deployment/etc/cluster.toml").read_text("utf-8-sig"))["nodes"]
ports = [node.removeprefix(f"{host}:") for node in nodes if node.startswith(f"{host}:")]
if not ports:
    sys.exit(f"cluster.toml lists no node on {host}")
if any(len(port) != 4 for port in ports):
    sys.exit("Use ports from 1024 to 9999, because a node's metrics port is its own with a 2 in front")
if socket.gethostbyname(host).startswith("127."):
    sys.exit(f"{host} is a loopback address here, which other hosts cannot use. Correct /etc/hosts.")
print(*(f"pyredis-node@{port}" for port in ports))
END
)

umask 022
id pyredis >/dev/null 2>&1 || useradd --system --user-group --home-dir /var/lib/pyredis pyredis
deploy/systemd/install-release.sh /opt/pyredis

install -d -m 750 -g pyredis /etc/pyredis
install -m 640 -g pyredis deployment/etc/* /etc/pyredis/
[ -e /etc/pyredis/host.conf ] || cat >/etc/pyredis/host.conf <<END
cluster-announce-hostname $host
availability-zone "${2:-}"
END

install -m 644 deploy/systemd/pyredis-node@.service deploy/systemd/pyredis-apply.service /etc/systemd/system/
systemctl daemon-reload
systemctl enable --now $units pyredis-apply
