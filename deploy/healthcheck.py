"""Liveness and readiness checks for a node on this host. The exit status is 0 if the check passes.

A node is alive if it answers, even while it is loading. It is ready if it has loaded its data and serves it: as a
primary that the cluster has confirmed, or as a replica that has caught up. With `cluster-durability sync`, a primary
must also be the leader, and a replica must be in the in-sync set. A rolling restart must wait for that before it stops
the next node. REDISCLI_AUTH holds the password, if there is one.
"""

from __future__ import annotations

import argparse
import os
import ssl
import sys
import time

from pyredis_cluster.admin.connections import Access, TlsFiles
from pyredis_cluster.client.protocol.errors import ClientError, ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.errors import OperatorError

TIMEOUT_MS = 3_000.0
POLL_INTERVAL_S = 0.1
STATE_ERRORS = ("BEHIND", "BUSY", "LOADING", "MASTERDOWN", "MISCONF", "NOAUTH", "NOPERM", "WRONGPASS", "ERR AUTH")
"""A node that answers with one of these is alive. Restarting it could lose data."""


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


def find_unreadiness(link: Connection) -> str | None:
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
    cluster = read_fields(link, "CLUSTER", "INFO")
    # A new node is ready to be joined, although its cluster state is `fail`.
    if cluster["cluster_state"] != "ok" and cluster["cluster_slots_assigned"] != "0":
        return "the cluster state is fail"
    sync_state = info.get("cluster_sync_state")
    if sync_state == "out_of_sync":
        return "not in its shard's in-sync set"
    if sync_state in ("starting", "halted") and cluster["cluster_slots_assigned"] != "0":
        return "not the leader of its shard"
    if is_replica and primary_offset(link) > int(read_fields(link, "INFO", "replication")["master_repl_offset"]):
        return "behind its primary"
    return None


def find_problem(port: int, tls: ssl.SSLContext | None, *, must_be_ready: bool) -> str | None:
    try:
        with Connection("127.0.0.1", port, TIMEOUT_MS, password=os.environ.get("REDISCLI_AUTH"), tls=tls) as link:
            if must_be_ready:
                return find_unreadiness(link)
            link.call("PING")
    except ClientError as error:
        is_alive = isinstance(error, ResponseError) and str(error).startswith(STATE_ERRORS)
        if must_be_ready or not is_alive:
            return str(error)
    return None


def main() -> str | None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("check", choices=("alive", "ready"))
    parser.add_argument("port", type=int)
    parser.add_argument("--wait", type=float, default=0, metavar="SECONDS", help="keep trying for this long")
    parser.add_argument("--tls", action="store_true", help="connect with TLS")
    for name, text in (("cacert", "CA certificate"), ("cert", "client certificate"), ("key", "private key")):
        parser.add_argument(f"--{name}", metavar="FILE", help=f"the {text} for --tls")
    options = parser.parse_args()
    files = TlsFiles(options.cacert, options.cert, options.key)
    if files != TlsFiles() and not options.tls:
        parser.error("--cacert, --cert and --key require --tls")
    try:
        tls = Access(tls=files if options.tls else None).context
    except OperatorError as error:
        return str(error)
    must_be_ready, deadline = options.check == "ready", time.monotonic() + options.wait
    while (problem := find_problem(options.port, tls, must_be_ready=must_be_ready)) and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)
    return problem


if __name__ == "__main__":
    sys.exit(main())
