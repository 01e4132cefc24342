"""The server processes: a standalone oracle, and two replicated shards with their gateways."""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import plan_layout
from pyredis_cluster.admin.topology import Member, read_member
from pyredis_cluster.admin.waiting import describe_unready
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of
from pyredis_cluster.local.launcher import NodeCommand, prepare
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET, PortClaims
from pyredis_cluster.node.native.binding import DISABLED_BY
from pyredis_cluster.resharding.migrate_keys import finish_slot, migrate, open_slot
from pyredis_cluster.resharding.slot_keys import each_database

from tests.support.clusters import AS_IN_REDIS

HOST = "127.0.0.1"
TIMEOUT_S = 30
ENTRIES = ("primary", "replica", "pyredis-gateway")
"""Where clients connect: a node of the first shard, or a separate gateway process."""
SLOTS = {"a": key_slot(b"a"), "b": key_slot(b"b")}
"""The slots that topology changes affect, unless the scenario uses an unsharded database."""
SETTINGS = {
    "save": "''",
    "enable-debug-command": "yes",
    "user": "admin on >admin ~* &* +@all",
    "cluster-migrate-key-by-key": "yes",
    "masteruser": "admin",
    "masterauth": "admin",
    # A loaded machine must cause neither an unplanned failover nor a TRYAGAIN.
    "cluster-node-timeout": "15000",
    "gateway-retry-ms": "30000",
}


def wait_for(condition: Callable[[], Any], what: str, timeout_s: float = TIMEOUT_S) -> Any:
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"Timed out waiting until {what}"
        time.sleep(0.003)
    return result


def list_clients(link: Connection | AdminConnection) -> list[dict[str, str]]:
    lines = link.call("CLIENT", "LIST").decode().splitlines()
    return [dict(field.split("=", 1) for field in line.split()) for line in lines]


def _try_atomic_migration(slot: int, source: Member, target: Member) -> bool:
    """Return whether the slot has moved. A client's FLUSHALL or FLUSHDB makes the migration fail."""
    source.connection.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.node_id)

    def final_state() -> set[bytes]:
        return {b"success", b"failed"}.intersection(source.connection.call("CLUSTER", "GETSLOTMIGRATIONS")[0])

    return b"success" in wait_for(final_state, "the migration ends")


class Standalone:
    """A single server: the oracle, or a stand-in for the cluster that validates the harness."""

    size = 1

    def __init__(self, stack: ExitStack, *, tls: bool = False, pure_python: bool = False) -> None:
        directory = Path(stack.enter_context(TemporaryDirectory())) / "nodes"
        claims = PortClaims(HOST)
        stack.callback(claims.close)
        *ports, self.spare_port = claims.choose(self.size + 1)
        settings = [*AS_IN_REDIS, *SETTINGS.items()]
        self.local = prepare(directory, ports, HOST, settings, NodeCommand(), standalone=self.size == 1, tls=tls)
        stack.callback(self.local.destroy)
        self.access = Access("admin", "admin", TIMEOUT_S * 1000, self.local.tls_files)
        self.tls = self.access.context
        self.links = [AdminConnection(address, self.access) for address in self.local.addresses]
        for link in self.links:
            stack.callback(link.close)
        with patch.dict(os.environ, {DISABLED_BY: "1"} if pure_python else {}):
            self._start(stack)

    def _start(self, stack: ExitStack) -> None:
        self.local.start(self.local.nodes, self.access)

    def connect_admin(self, port: int) -> Connection:
        return Connection(HOST, port, TIMEOUT_S * 1000, username="admin", password="admin", tls=self.tls)

    def port(self, entry: str) -> int:
        return self.links[0].address.port

    def count_blocked(self) -> int:
        return len({client["addr"] for link in self.links for client in list_clients(link) if "b" in client["flags"]})

    def is_idle(self) -> bool:
        """Return whether all connections of a scenario's clients are gone, including the gateways' upstream ones."""
        return all(c["user"] == "admin" or "M" in c["flags"] for link in self.links for c in list_clients(link))

    def restore_slots(self) -> None:
        """Undo all migrations, so that a scenario does not depend on those before it."""

    def change(self, kind: str, slot: int, midway: Callable[[], None]) -> None:
        """Migrate the slot or fail its shard over. Call `midway` when client traffic should start."""
        midway()


class Cluster(Standalone):
    size = 4

    def _start(self, stack: ExitStack) -> None:
        self.local.lay_out(plan_layout(self.local.addresses, 1))
        super()._start(stack)
        command = [str(Path(sys.executable).with_name("pyredis-gateway")), *map(str, self.local.addresses)]
        options = {name: SETTINGS[name] for name in ("masteruser", "masterauth", "gateway-retry-ms")}
        options |= {"port": str(self.spare_port), "bind": HOST, "logfile": "gateway.log"}
        if self.tls:
            options |= {"tls-cluster": "yes", "tls-ca-cert-file": "tls/ca.crt"}
            options |= {"tls-cert-file": "tls/node.crt", "tls-key-file": "tls/node.key"}
        command += [word for name, value in options.items() for word in (f"--{name}", value)]
        stack.callback(stack.enter_context(subprocess.Popen(command, cwd=self.local.directory)).kill)
        self._wait_for_agreement(lambda: True)
        wait_for(self._is_gateway_ready, "pyredis-gateway answers")

    def _is_gateway_ready(self) -> bool:
        with suppress(ClientError), self.connect_admin(self.spare_port) as admin:
            return admin.call("DBSIZE") == 0
        return False

    def _wait_for_agreement(self, is_done: Callable[[], bool]) -> None:
        def is_stable() -> bool:
            self.members = [read_member(link) for link in self.links]
            return describe_unready(self.members) is None and is_done()

        wait_for(is_stable, "the nodes agree on the new topology")

    def _owner(self, slot: int) -> Member:
        return next(member for member in self.members if slot in member.myself.slots)

    def _replica(self, slot: int) -> Member:
        return next(member for member in self.members if member.myself.primary_id == self._owner(slot).node_id)

    def port(self, entry: str) -> int:
        if entry == "pyredis-gateway":
            return self.spare_port
        return (self._owner(0) if entry == "primary" else self._replica(0)).address.port + GATEWAY_PORT_OFFSET

    def restore_slots(self) -> None:
        for slot in (*SLOTS.values(), pinned_slot_of(1), pinned_slot_of(2)):
            if self._owner(slot) is not self._owner(slot + 1):
                self.change("classic", slot, lambda: None)

    def change(self, kind: str, slot: int, midway: Callable[[], None]) -> None:
        source = self._owner(slot)
        target = next(member for member in self.members if member.myself.slot_count and member is not source)
        if kind == "failover":
            target = self._replica(slot)
            midway()
            target.connection.call("CLUSTER", "FAILOVER")
        elif kind == "atomic":
            midway()
            wait_for(lambda: _try_atomic_migration(slot, source, target), "the migration succeeds")
        else:
            open_slot(slot, source, target)
            for database in each_database(source.connection, target.connection):
                if keys := sorted(source.connection.call("CLUSTER", "GETKEYSINSLOT", slot, 100))[::2]:
                    migrate(slot, keys, database, source, target)
            midway()
            time.sleep(0.03)
            finish_slot(slot, source, target, [], lambda count: None)
        self._wait_for_agreement(lambda: self._owner(slot).node_id == target.node_id)
