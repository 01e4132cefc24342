"""Liveness and readiness checks for a node on this host. The exit status is 0 if the check passes.

A node is alive if it answers, even while it is loading. It is ready if it has loaded its data and serves it: as a
primary that the cluster has confirmed, or as a replica that has caught up. With `cluster-durability sync`, a primary
must also be the leader, and a replica must be in the in-sync set. A rolling restart must wait for that before it stops
the next node.

An empty cluster node, which may have lost its volume, is not ready until it has joined a cluster. With --files, it then
counts as a spare only if no shard lacks a replica. Without that, REDISCLI_AUTH holds the password, if there is one.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
import time
import tomllib
from pathlib import Path

from pyredis_cluster.admin.connections import Access, TlsFiles
from pyredis_cluster.admin.topology import parse_cluster_nodes
from pyredis_cluster.client.protocol.errors import ClientError, ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.errors import OperatorError

TIMEOUT_MS = 3_000.0
POLL_INTERVAL_S = 0.1
STATE_ERRORS = ("BEHIND", "BUSY", "LOADING", "MASTERDOWN", "MISCONF", "NOAUTH", "NOPERM", "WRONGPASS", "ERR AUTH")
"""A node that answers with one of these is alive. Restarting it could lose data."""
MAXCLIENTS_ERRORS = ("max number of clients", "closed during the TLS handshake", "reset by peer")


def read_fields(link: Connection, *command: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in link.call(*command).decode().splitlines() if ":" in line)


def primary_offset(link: Connection) -> int:
    """Return the replication offset that this replica last heard from its primary on the cluster bus."""
    my_id = link.call("CLUSTER", "MYID")
    for _, _, _, members in link.call("CLUSTER", "SHARDS"):
        nodes = [dict(zip(member[::2], member[1::2], strict=True)) for member in members]
        if any(node[b"id"] == my_id for node in nodes):
            return max((node[b"replication-offset"] for node in nodes if node[b"role"] == b"master"), default=0)
    return 0


def find_missing_role(link: Connection, replicas: int) -> str | None:
    """Return why a cluster node has yet to get its role, or None. Each shard should have this many replicas."""
    views = parse_cluster_nodes(text := link.call("CLUSTER", "NODES").decode())
    myself = next(view for view in views if "myself" in view.flags)
    owners = [view.node_id for view in views if view.ranges]
    if not owners or "learner" in myself.flags:
        return "not a member of a cluster yet"
    hostnames = dict(re.findall(r"^(\w+) [^ ,]+,([^ ,]+)", text, re.MULTILINE))
    endpoints = {
        view.node_id: (hostnames.get(view.node_id, at.host), at.port) for view in views if (at := view.address)
    }
    if any(view.failed and endpoints.get(view.node_id, ()) == endpoints.get(myself.node_id) for view in views):
        return "the member that it has replaced still counts as a voter"
    # 1. A replica loses its volume. 2. It joins again, and counts as ready. 3. A rollout stops the shard's only copy.
    followed = [view.primary_id for view in views if view.flags.isdisjoint(("fail", "pfail"))]
    is_spare = not (myself.ranges or myself.primary_id or myself.is_witness)
    if is_spare and any(followed.count(owner) < replicas for owner in owners):
        return "empty, while a shard lacks a replica"
    return None


def find_unreadiness(link: Connection, replicas: int) -> str | None:
    """Return why the node is not ready, or None if it is."""
    info = read_fields(link, "INFO", "persistence", "replication", "cluster")
    is_replica = info["role"] != "master"
    if info["loading"] != "0":
        return "loading"
    if info.get("aof_initial_rewrite_pending") == "1":
        return "its append-only file is being rebuilt"
    if is_replica and info["master_link_status"] != "up":
        return "not connected to its primary"
    if info["cluster_enabled"] == "0":
        return None
    if problem := find_missing_role(link, replicas):
        return problem
    if read_fields(link, "CLUSTER", "INFO")["cluster_state"] != "ok":
        return "the cluster state is fail"
    sync_state = info.get("cluster_sync_state")
    if sync_state == "out_of_sync":
        return "not in its shard's in-sync set"
    if sync_state in ("starting", "halted"):
        return "not the leader of its shard"
    if is_replica and primary_offset(link) > int(read_fields(link, "INFO", "replication")["master_repl_offset"]):
        return "behind its primary"
    return None


def find_problem(port: int, access: Access, replicas: int, *, must_be_ready: bool) -> str | None:
    try:
        with Connection("127.0.0.1", port, TIMEOUT_MS, password=access.password, tls=access.context) as link:
            if must_be_ready:
                return find_unreadiness(link, replicas)
            link.call("PING")
    except ClientError as error:
        is_alive = isinstance(error, ResponseError) and str(error).startswith(STATE_ERRORS)
        is_alive |= any(text in str(error) for text in MAXCLIENTS_ERRORS)
        if must_be_ready or not is_alive:
            return str(error)
    return None


def read_files(directory: Path, *, must_be_ready: bool) -> tuple[Access, int]:
    """Return the login and the replicas per shard, from the files of docs/guides/deployment.md."""
    if not must_be_ready:  # An expired certificate or a bad file must not get every node restarted.
        return Access(tls=TlsFiles(insecure=True)), 0
    password = (directory / "default.password").read_text().rstrip("\r\n")
    try:
        replicas = int(tomllib.loads((directory / "cluster.toml").read_text())["replicas"])
    except (ValueError, TypeError, KeyError):  # Only spares depend on it, and those are then not ready.
        replicas = sys.maxsize
    return Access(password=password, tls=TlsFiles(str(directory / "ca.crt"))), replicas


def main() -> str | None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("check", choices=("alive", "ready"))
    parser.add_argument("port", type=int)
    parser.add_argument("--wait", type=float, default=0, metavar="SECONDS", help="keep trying for this long")
    login = parser.add_mutually_exclusive_group()
    login.add_argument("--files", type=Path, metavar="DIR", help="use its cluster.toml, default.password and ca.crt")
    login.add_argument("--tls", action="store_true", help="connect with TLS")
    for name, text in (("cacert", "CA certificate"), ("cert", "client certificate"), ("key", "private key")):
        parser.add_argument(f"--{name}", metavar="FILE", help=f"the {text} for --tls")
    options = parser.parse_args()
    files = TlsFiles(options.cacert, options.cert, options.key)
    if files != TlsFiles() and not options.tls:
        parser.error("--cacert, --cert and --key require --tls")
    must_be_ready, deadline = options.check == "ready", time.monotonic() + options.wait
    access, replicas = Access(password=os.environ.get("REDISCLI_AUTH"), tls=files if options.tls else None), 0
    try:
        if options.files:
            access, replicas = read_files(options.files, must_be_ready=must_be_ready)
        while problem := find_problem(options.port, access, replicas, must_be_ready=must_be_ready):
            if time.monotonic() >= deadline:
                break
            time.sleep(POLL_INTERVAL_S)
    except (OperatorError, OSError) as error:
        return str(error)
    return problem


if __name__ == "__main__":
    sys.exit(main())
