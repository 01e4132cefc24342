"""Redis Sentinel's protocol, for clients that find their server by it: each shard is a master with a name.

Laws: nothing is decided here: who leads a shard, and who has failed, is the cluster's word. The first shard is called
`mymaster`, the others `mymaster-2` and so on, in the order of their slots.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from pyredis_cluster.client.resp import encode_command
from pyredis_cluster.gossip.bitmap import ALL_SLOTS
from pyredis_cluster.gossip.nodes import Node

from ..errors import CommandError, as_text
from ..networking.client import GUARD_AUTH, Client
from ..networking.connection import Connection
from ..networking.outgoing import Lost
from ..networking.tls_outgoing import outgoing
from ..resp.reply import OK, array, bulk, bulk_array, integer

if TYPE_CHECKING:
    from ..server import Server

FIRST_NAME: Final = "mymaster"
_PASSED_ON = b"""
    PING ECHO AUTH HELLO CLIENT COMMAND INFO ROLE ACL QUIT RESET SUBSCRIBE UNSUBSCRIBE PSUBSCRIBE PUNSUBSCRIBE
"""
PASSED_ON: Final = frozenset(_PASSED_ON.split())
"""Commands that mean on this port what they do on the node's own."""


class _FailoverOrder:
    """CLUSTER FAILOVER for another node."""

    def __init__(self, server: Server, address: tuple[str, int]) -> None:
        self._connection = outgoing(server, self, address, tls=server.config.tls_cluster)
        self._connection.connect()

    def on_connected(self) -> None:
        self._connection.send(encode_command([b"CLUSTER", b"FAILOVER"]))

    def on_data(self, data: bytes) -> None:
        self._connection.close()

    def on_room(self) -> None:
        return None

    def on_lost(self, why: Lost, detail: str) -> None:
        return None

    def on_fault(self) -> None:
        return None


class Sentinel:
    """`run` stands in for the dispatcher with connections to `sentinel-port`."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._core = server.cluster.core
        self._router = server.cluster.router
        self._masters: dict[str, tuple[str, int]] = {}
        """By name, where each was the last time."""
        self._down: dict[str, bytes] = {}
        """By id, how events name those that had failed."""
        if server.config.sentinel_port:
            self._router.on_refresh.append(self._look)
            server.cron.append(self._look)

    def attach(self, connection: Connection) -> None:
        """Serve a connection to the Sentinel port."""
        connection.dispatcher = self

    def run(self, client: Client, commands: list[list[bytes]]) -> int:
        """run(client, commands): as `Dispatcher.run`."""
        for done, args in enumerate(commands):
            if args[0].upper() in PASSED_ON:
                if not self._server.dispatcher.run(client, [args]):
                    return done
                continue
            try:
                client.out += self._answer(client, args)
            except CommandError as error:
                client.out += error.encode()
        return len(commands)

    # -- who is who

    def _primaries(self) -> dict[str, Node]:
        """Each shard's primary by the shard's name."""
        found = self._core.slot_map.owners_of(ALL_SLOTS)
        return {FIRST_NAME if not number else f"{FIRST_NAME}-{number + 1}": node for number, node in enumerate(found)}

    def _named(self, args: list[bytes]) -> tuple[str, Node]:
        name = as_text(args[2])
        node = self._primaries().get(name)
        if node is None:
            raise CommandError("No such master with that name")
        return name, node

    def _replicas(self, primary: Node) -> list[Node]:
        return [node for node in self._core.nodes.values() if node.primary_id == primary.id]

    def _address(self, node: Node) -> tuple[str, int]:
        return self._router.endpoint(node) or self._router.ip(node), self._port(node)

    def _port(self, node: Node) -> int:
        return node.record.client_port(self._server.config.tls_cluster)

    # -- commands

    def _answer(self, client: Client, args: list[bytes]) -> bytes:
        if client.guard & GUARD_AUTH:
            raise CommandError("Authentication required.", "NOAUTH")
        if args[0].upper() != b"SENTINEL" or len(args) < 2:
            raise CommandError(f"unknown command '{as_text(args[0][:128])}'")
        known = _SUBCOMMANDS.get(args[1].upper())
        if known is None:
            raise CommandError(f"unknown subcommand '{as_text(args[1][:128])}'. Try SENTINEL HELP.")
        count, answer = known
        if len(args) != count:
            raise CommandError(f"wrong number of arguments for 'sentinel|{as_text(args[1].lower())}' command")
        return answer(self, client, args)

    def _fields(self, client: Client, name: str, node: Node, **more: object) -> bytes:
        ip, port = self._address(node)
        flags = ["master" if node.is_primary else "slave"]
        if node.failed:
            flags = ["s_down", "o_down", *flags] if node.is_primary else ["s_down", *flags]
        fields = {
            "name": name,
            "ip": ip,
            "port": port,
            "runid": node.id,
            "flags": ",".join(flags),
            "link-pending-commands": 0,
            "link-refcount": 1,
            "last-ping-sent": 0,
            "last-ok-ping-reply": 0,
            "last-ping-reply": 0,
            "down-after-milliseconds": self._server.config.cluster_node_timeout,
            **more,
        }
        return client.resp.map([bulk(str(part).encode()) for pair in fields.items() for part in pair])

    def _master_fields(self, client: Client, name: str, node: Node) -> bytes:
        return self._fields(
            client,
            name,
            node,
            **{
                "role-reported": "master",
                "config-epoch": node.config_epoch,
                "num-slaves": len(self._replicas(node)),
                "num-other-sentinels": len(self._core.nodes) - 1,
                "quorum": len(self._core.nodes) // 2 + 1,
                "failover-timeout": 180000,
                "parallel-syncs": 1,
            },
        )

    def _list_masters(self, client: Client, args: list[bytes]) -> bytes:
        return array([self._master_fields(client, name, node) for name, node in self._primaries().items()])

    def _master(self, client: Client, args: list[bytes]) -> bytes:
        return self._master_fields(client, *self._named(args))

    def _list_replicas(self, client: Client, args: list[bytes]) -> bytes:
        _, primary = self._named(args)
        ip, port = self._address(primary)
        rows = []
        for node in self._replicas(primary):
            own_ip, own_port = self._address(node)
            rows.append(
                self._fields(
                    client,
                    f"{own_ip}:{own_port}",
                    node,
                    **{
                        "role-reported": "slave",
                        "master-link-status": "err" if primary.failed else "ok",
                        "master-host": ip,
                        "master-port": port,
                        "slave-priority": node.record.priority,
                        "slave-repl-offset": node.offset,
                        "replica-announced": 1,
                    },
                )
            )
        return array(rows)

    def _list_sentinels(self, client: Client, args: list[bytes]) -> bytes:
        """The other nodes; their sentinel ports are taken to be as far from their own ports as this node's."""
        self._named(args)
        config = self._server.config
        distance = config.sentinel_port - self._port(self._core.myself)
        rows = []
        for node in self._core.nodes.values():
            if node is not self._core.myself:
                ip, port = self._address(node)[0], self._port(node) + distance
                fields = ["name", node.id, "ip", ip, "port", port, "runid", node.id, "flags", "sentinel"]
                rows.append(client.resp.map([bulk(str(part).encode()) for part in fields]))
        return array(rows)

    def _get_address(self, client: Client, args: list[bytes]) -> bytes:
        node = self._primaries().get(as_text(args[2]))
        if node is None:
            return client.resp.null_array
        ip, port = self._address(node)
        return bulk_array([ip.encode(), b"%d" % port])

    def _check_quorum(self, client: Client, args: list[bytes]) -> bytes:
        self._named(args)
        nodes = self._core.nodes.values()
        usable = sum(not node.failed for node in nodes)
        if usable <= len(nodes) // 2:
            raise CommandError(f"{usable} usable Sentinels. Not enough to reach the majority", "NOQUORUM")
        return b"+OK %d usable Sentinels. Quorum and failover authorization can be reached\r\n" % usable

    def _is_down(self, client: Client, args: list[bytes]) -> bytes:
        address = as_text(args[2]), int(args[3]) if args[3].isdigit() else 0
        is_down = any(node.failed and self._address(node) == address for node in self._core.nodes.values())
        return array([integer(is_down), bulk(b"*"), integer(0)])

    def _fail_over(self, client: Client, args: list[bytes]) -> bytes:
        dispatcher, order = self._server.dispatcher, [b"CLUSTER", b"FAILOVER"]
        if (denial := dispatcher.denial(client, dispatcher.table.resolve(order), order)) is not None:
            raise denial
        _, primary = self._named(args)
        able = [node for node in self._replicas(primary) if node.electable and not node.failed]
        if not able:
            raise CommandError("No suitable replica to promote", "NOGOODSLAVE")
        best = max(able, key=lambda node: node.offset)
        host, port = self._router.ip(best), self._port(best)
        _FailoverOrder(self._server, (host or "127.0.0.1", port))
        return OK

    def _my_id(self, client: Client, args: list[bytes]) -> bytes:
        return bulk(self._core.myself.id.encode())

    # -- events

    def _tell(self, event: str, text: bytes) -> None:
        self._server.pubsub.publish(event.encode(), text)

    def _look(self) -> None:
        """Tell subscribers what has changed since the last time."""
        primaries = self._primaries()
        names = {node.id: name for name, node in primaries.items()}
        down = {node.id: self._described(node, names) for node in self._core.nodes.values() if node.failed}
        for node_id in down.keys() - self._down.keys():
            self._tell("+sdown", down[node_id])
            if node_id in names:
                self._tell("+odown", down[node_id])
        for node_id in self._down.keys() - down.keys():
            self._tell("-sdown", self._down[node_id])
        self._down = down
        masters = {name: self._address(node) for name, node in primaries.items()}
        for name, (ip, port) in masters.items():
            before = self._masters.get(name)
            if before is not None and before != (ip, port):
                self._tell("+switch-master", f"{name} {before[0]} {before[1]} {ip} {port}".encode())
        self._masters = masters

    def _described(self, node: Node, names: dict[str, str]) -> bytes:
        ip, port = self._address(node)
        if node.id in names:
            return f"master {names[node.id]} {ip} {port}".encode()
        primary = self._core.nodes.get(node.primary_id)
        words = ["slave", f"{ip}:{port}", ip, port]
        if primary is not None:
            words += ["@", names.get(primary.id, "?"), *self._address(primary)]
        return " ".join(map(str, words)).encode()


_SUBCOMMANDS: Final[dict[bytes, tuple[int, Callable[[Sentinel, Client, list[bytes]], bytes]]]] = {
    b"MASTERS": (2, Sentinel._list_masters),
    b"PRIMARIES": (2, Sentinel._list_masters),
    b"MASTER": (3, Sentinel._master),
    b"PRIMARY": (3, Sentinel._master),
    b"REPLICAS": (3, Sentinel._list_replicas),
    b"SLAVES": (3, Sentinel._list_replicas),
    b"SENTINELS": (3, Sentinel._list_sentinels),
    b"GET-MASTER-ADDR-BY-NAME": (3, Sentinel._get_address),
    b"GET-PRIMARY-ADDR-BY-NAME": (3, Sentinel._get_address),
    b"CKQUORUM": (3, Sentinel._check_quorum),
    b"IS-MASTER-DOWN-BY-ADDR": (6, Sentinel._is_down),
    b"IS-PRIMARY-DOWN-BY-ADDR": (6, Sentinel._is_down),
    b"FAILOVER": (3, Sentinel._fail_over),
    b"MYID": (2, Sentinel._my_id),
}
"""Each with how many arguments it has, SENTINEL and its own name included."""
