"""Replication commands: REPLICAOF, FAILOVER, PSYNC, SYNC, REPLCONF and ROLE (Redis: replication.c)."""

import logging
from collections.abc import Sequence
from functools import partial

from pyredis_cluster.gossip.model.member import COUNTER_MAX

from ...config.kinds import ConfigError
from ...config.special import check_address
from ...execution.client import CLIENT_PRIMARY, CLIENT_REPLICA, Client
from ...protocol.arguments.numbers import parse_integer, parse_integer_between
from ...protocol.arguments.options import Options, as_given, everything, flag, option, repeated
from ...protocol.errors import CommandError, SyntaxError_, as_text
from ...protocol.quoting import split_args
from ...protocol.reply import NO_REPLY, OK, array, bulk, integer, simple
from ...replication.lineage import Cause
from ...replication.primary_link import LACKS, NEW_SAVE, RUN_ID, SAVING, VOLATILE, LinkState
from ...replication.replica_link import SyncState
from ...replication.replication import DAMAGED
from ...replication.restart_guard import Claim, parse_claim
from ...replication.role_swap import SwapState
from ...server.data_node import DataNode
from ..components import node_command

log = logging.getLogger("pyredis")

_PORT_MAX = 65535
_ADDRESS_BYTES_MAX = 255
"""Redis: NET_HOST_STR_LEN without the terminating zero."""
ACK_DIGITS_MAX = 19
"""The digits of a 64-bit offset. Longer offsets in REPLCONF ACK are truncated before parsing."""


def _may_be_sentinel(client: Client) -> bool:
    """Return whether a change of role may come from a Sentinel, so that it is no operator's choice of data."""
    # Every Sentinel names its links, and changes roles in transactions. The name alone is not enough:
    # 1. A Sentinel connects during a slow script, so CLIENT SETNAME gets BUSY. 2. It sends SLAVEOF on that link.
    return client.name.startswith(b"sentinel-") or client.transaction is not None


def _replicaof(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    if server.config.cluster_enabled:
        raise CommandError("REPLICAOF not allowed in cluster mode.")
    replication = server.replication
    if replication.role_swap.state is not SwapState.NONE:
        raise CommandError("REPLICAOF not allowed while failing over.")
    is_sentinel = _may_be_sentinel(client)
    if args[1].lower() == b"no" and args[2].lower() == b"one":
        if server.state.is_damaged:
            raise DAMAGED
        replication.promote(Cause.FAILOVER if is_sentinel else Cause.MANUAL)
        return OK
    if client.flags & CLIENT_REPLICA:
        raise CommandError("Command is not valid when client is a replica.")
    port = parse_integer_between(args[2], 0, _PORT_MAX, "Invalid master port")
    host = _parse_host(args[1])
    old_link, has_shared_history = replication.link, replication.has_shared_history
    replication.follow(host, port)
    link = replication.link
    assert link is not None
    if link is old_link:
        if link.conflict and not is_sentinel:
            link.give_up_data()
        return simple(b"OK Already connected to specified master")
    if is_sentinel and has_shared_history:
        link.on_sentinels_order(was_primary=old_link is None)
    else:
        link.give_up_data()
    return OK


@node_command("replicaof", arity=3, flags="admin noscript stale no_async_loading", since="5.0.0", group="server",
              categories="dangerous")  # fmt: skip
def replicaof(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """REPLICAOF <host port | NO ONE> -> OK

    Configures a server as replica of another, or promotes it to a master.
    Complexity: O(1)
    """
    return _replicaof(server, client, args)


@node_command("slaveof", arity=3, flags="admin noscript stale no_async_loading", since="1.0.0", group="server",
              categories="dangerous")  # fmt: skip
def slaveof(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """SLAVEOF <host port | NO ONE> -> OK

    Sets a Redis server as a replica of another, or promotes it to being a master.
    Complexity: O(1)
    """
    return _replicaof(server, client, args)


def _parse_timeout_ms(arg: bytes) -> int:
    timeout_ms = parse_integer(arg)
    if timeout_ms <= 0:
        raise CommandError("FAILOVER timeout must be greater than 0")
    return timeout_ms


def _parse_host(argument: bytes) -> str:
    try:
        check_address(host := as_text(argument))
    except ConfigError as error:
        raise CommandError(str(error)) from None
    return host


def _parse_address(host: bytes, port: bytes) -> tuple[str, int]:
    return host.decode("utf-8", "surrogateescape"), parse_integer(port)


class _FailoverOptions(Options):
    timeout_ms: int = option("TIMEOUT", _parse_timeout_ms, 0, once=True)
    target: tuple[str, int] | None = option("TO", _parse_address, None, takes=2, once=True)
    force: bool = flag("FORCE", once=True)


@node_command("failover", arity=-1, flags="admin noscript stale", since="6.2.0", group="server",
              categories="dangerous")  # fmt: skip
def failover(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds] -> OK

    Starts a coordinated failover from a server to one of its replicas.
    Complexity: O(1)
    """
    if server.config.cluster_enabled:
        raise CommandError("FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.")
    failover = server.replication.role_swap
    if len(args) == 2 and args[1].lower() == b"abort":
        if failover.state is SwapState.NONE:
            raise CommandError("No failover in progress.")
        failover.abort("Failover manually aborted")
        return OK
    options = _FailoverOptions.parse(args, 1) if len(args) > 1 else _FailoverOptions()
    failover.begin(options.target, options.timeout_ms, force=options.force)
    return OK


def _check_can_sync(server: DataNode, client: Client) -> None:
    replication = server.replication
    if replication.role_swap.state is not SwapState.NONE:
        raise CommandError("Can't SYNC while failing over", "NOMASTERLINK")
    if client.out:
        raise CommandError("SYNC and PSYNC are invalid with pending output")
    if replication.link is not None and not replication.link_up:
        raise CommandError("Can't SYNC while not connected with my master", "NOMASTERLINK")


def _take_over(server: DataNode, client: Client, replid: str) -> None:
    """Handle PSYNC FAILOVER, with which this node's primary asks to swap roles."""
    log.info("Failover request received from %s for replid %s.", client.peer.decode(), replid)
    if not server.state.is_replica:
        raise CommandError("PSYNC FAILOVER can't be sent to a master.")
    if server.config.cluster_enabled:
        raise CommandError("PSYNC FAILOVER is not allowed in cluster mode.")
    if replid.lower() != server.replication.identity.replid:
        raise CommandError("PSYNC FAILOVER replid must match my replid.")
    server.replication.promote()


@node_command("psync", arity=-3, flags="admin noscript no_async_loading no_multi", since="2.8.0", group="server",
              categories="dangerous")  # fmt: skip
def psync(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """PSYNC replicationid offset -> the stream

    An internal command used in replication.
    Complexity: O(N) where N is the size of what is sent
    """
    if client.connection is None or client.flags & (CLIENT_PRIMARY | CLIENT_REPLICA):
        return NO_REPLY
    if len(args) > 3 and args[3].lower() == b"failover":
        _take_over(server, client, args[1].decode("ascii", "replace"))
    _check_can_sync(server, client)
    try:
        offset = parse_integer(args[2])
    except CommandError:
        log.warning("Replica %s asks for synchronization but with a wrong offset", client.peer.decode())
        raise
    log.info("Replica %s asks for synchronization", client.peer.decode())
    return server.replication.primary.psync(client, args[1].decode("ascii", "replace"), offset)


@node_command("sync", arity=1, flags="admin noscript no_async_loading no_multi", since="1.0.0", group="server",
              categories="dangerous")  # fmt: skip
def sync(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """SYNC -> the snapshot and the stream

    An internal command used in replication.
    Complexity: O(N) where N is the size of what is sent
    """
    if client.connection is None or client.flags & CLIENT_PRIMARY:
        return NO_REPLY
    _check_can_sync(server, client)
    log.info("Replica %s asks for synchronization", client.peer.decode())
    return server.replication.primary.sync(client)


def _parse_announced_ip(address: bytes) -> bytes:
    if len(address) > _ADDRESS_BYTES_MAX:
        raise CommandError(f"REPLCONF ip-address provided by replica instance is too long: {len(address)} bytes")
    return _parse_host(address).encode()


def _parse_rdb_filter(words: bytes) -> frozenset[bytes]:
    parts = split_args(words)
    if parts is None:
        raise CommandError("Missing rdb-filter-only values")
    for part in parts:
        if part.lower() != b"functions":
            raise CommandError(f"Unsupported rdb-filter-only option: {part.decode(errors='replace')}")
    return frozenset(map(bytes.lower, parts))


def _parse_introduction(value: bytes) -> tuple[str, int, int]:
    words = value.split()
    if len(words) != 3:
        raise SyntaxError_
    incarnation, epoch = (parse_integer_between(word, 0, COUNTER_MAX) for word in words[1:])
    return words[0].decode(errors="replace"), incarnation, epoch


class _ReplconfOptions(Options):
    """A replica's description of itself. ACK and GETACK are separate messages and consume all remaining arguments."""

    listening_port: int | None = option("LISTENING-PORT", parse_integer, None)
    ip_address: bytes | None = option("IP-ADDRESS", _parse_announced_ip, None)
    capabilities: Sequence[bytes] = repeated("CAPA", bytes.lower)
    snapshot_only: int | None = option("RDB-ONLY", partial(parse_integer_between, low=0, high=1), None)
    snapshot_parts: frozenset[bytes] | None = option("RDB-FILTER-ONLY", _parse_rdb_filter, None)
    version: bytes | None = option("VERSION", bytes, None)
    claim: Claim | None = option("CLAIM", parse_claim, None)
    node_id: bytes | None = option("CLUSTER-NODE-ID", bytes, None)
    """The node ID that a cluster replica expects its primary to have."""
    introduction: tuple[str, int, int] | None = option("CLUSTER-REPLICA", _parse_introduction, None)
    """A cluster replica's own ID, its incarnation, and the highest epoch that it knows."""
    acknowledged: Sequence[bytes] = option("ACK", as_given, (), takes=everything)
    """The replica's offset, optionally followed by FACK and the offset that it has fsynced."""
    getack: Sequence[bytes] = option("GETACK", as_given, (), takes=everything)

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return an error that names the argument."""
        return CommandError(f"Unrecognized REPLCONF option: {word.decode(errors='replace')}")


@node_command("replconf", arity=-1, flags="admin noscript loading stale allow_busy", since="3.0.0", group="server",
              categories="dangerous")  # fmt: skip
def replconf(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """REPLCONF [option value ...] -> OK, or nothing for ACK

    An internal configuration command for replication.
    Complexity: O(1)
    """
    if len(args) % 2 == 0:
        raise SyntaxError_
    if client.flags & CLIENT_PRIMARY or client.connection is None:
        return NO_REPLY
    if len(args) > 1 and args[1] == b"ACK":  # Under synchronous replication this follows every batch of writes.
        return _acknowledge(server, client, args[2:])
    options = _ReplconfOptions.parse(args, 1)
    link = server.replication.primary.link_of(client)
    if options.acknowledged:
        return _acknowledge(server, client, options.acknowledged)
    if options.getack:
        return NO_REPLY
    if options.node_id is not None:
        _require_node(server, client, options.node_id)
    if options.listening_port is not None:
        link.listening_port = options.listening_port
    if options.ip_address is not None:
        link.announced_ip = options.ip_address
    if options.snapshot_only is not None:
        link.snapshot_only = options.snapshot_only == 1
    if options.snapshot_parts is not None:
        link.snapshot_parts = options.snapshot_parts
    if options.version is not None:
        link.version = options.version
    link.accepts_eof |= b"eof" in options.capabilities
    link.accepts_psync2 |= b"psync2" in options.capabilities
    link.run_id = next((each for each in options.capabilities if each.startswith(RUN_ID)), link.run_id)
    link.claim = options.claim or link.claim
    for name in (loaded.module.name for loaded in server.modules):
        if LACKS + name.lower().encode() in options.capabilities and name not in server.modules.find_unusable():
            link.unusable_modules.add(name)
    if options.introduction is None:
        return OK
    durability = server.cluster.durability
    link.node_id, link.incarnation, epoch = options.introduction
    return durability.admit_replica(client, args, link.node_id, epoch)


def _acknowledge(server: DataNode, client: Client, args: Sequence[bytes]) -> bytes:
    if args[0].isdigit():
        offset, *more = args
        synced = more[1] if len(more) == 2 and more[0].upper() == b"FACK" and more[1].isdigit() else b"-1"
        offsets = int(offset[:ACK_DIGITS_MAX]), int(synced[:ACK_DIGITS_MAX])
        is_saving = more[:2] == [SAVING, b"1"] if more else None
        server.replication.primary.acknowledge(
            client, *offsets, is_volatile=VOLATILE in more, is_saving=is_saving, has_new_save=NEW_SAVE in more
        )
        server.blocking.check_conditions()
        server.on_replica_ack()
        server.replication.role_swap.check()
    return NO_REPLY


def _require_node(server: DataNode, client: Client, node_id: bytes) -> None:
    my_id = server.cluster.my_id.encode() if server.config.cluster_enabled else b""
    if node_id != my_id:
        raise CommandError(f"Node ID mismatch: this node is '{my_id.decode()}'")


@node_command("role", arity=1, flags="noscript loading stale fast", since="2.8.12", group="server",
              categories="admin dangerous")  # fmt: skip
def role(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """ROLE -> array

    Returns the replication role.
    Complexity: O(1)
    """
    replication = server.replication
    link = replication.link
    if link is not None:
        offset = replication.offset if link.state is LinkState.CONNECTED else -1
        fields = [bulk(b"slave"), bulk(link.host.encode()), integer(link.port), bulk(link.state.value.encode())]
        return array([*fields, integer(offset)])
    replicas = []
    for item in replication.primary.links.values():
        if item.state is SyncState.ONLINE:
            host, port = item.address
            replicas.append(array([bulk(host.encode()), bulk(b"%d" % port), bulk(b"%d" % item.ack_offset)]))
    return array([bulk(b"master"), integer(replication.offset), array(replicas)])
