"""Drills of what a node must reject: an operator's slips, a faulty migration source, and forged datagrams."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

from pyredis_cluster.errors import NodeUnreachable, OperatorError
from pyredis_cluster.gossip.model.messages import MEET_PADDED_BYTES, Keyring, Kind, Message, RumorKind, encode

from ...machine.network import DatagramSocket
from ...world import Node
from ..injection import Injection
from .drill import choose_key, choose_shard, drill, require_rejected, wait_for_recovery
from .slots import choose_move

FORGED_EPOCH_STEP = 10_000

Slip = tuple[Node, str, str]
"""A node, a command, and a part of its error."""


def _list_standalone_slips(primary: Node, replicas: list[Node]) -> Iterator[Slip]:
    yield primary, "FAILOVER ABORT", "No failover in progress"
    yield primary, "FAILOVER TO 10.9.9.9 1", "is not a replica" if replicas else "requires connected replicas"
    for replica in replicas:
        yield primary, "FAILOVER FORCE TIMEOUT 10", "requires both"
        yield primary, f"FAILOVER FORCE TO {replica.address.host} {replica.address.port}", "requires both"
        yield replica, "FAILOVER", "not valid when server is a replica"


def _list_cluster_slips(run: Injection, primary: Node, replicas: list[Node]) -> Iterator[Slip]:
    key, own_id, is_sync = choose_key(run, primary), primary.core.myself.id, run.world.settings.is_sync
    slot, has_keys = primary.call("CLUSTER", "KEYSLOT", key), not run.load.wipes_databases
    migrate = f"MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE"
    primary.call("INCR", key)
    yield primary, f"ADDSLOTS {slot}", "already busy"
    yield primary, f"DELSLOTS {slot} {slot}", "multiple times"
    yield primary, f"FORGET {own_id}", "myself"
    yield primary, f"FORGET {'f' * 40}", "Unknown node"
    yield primary, f"REPLICATE {own_id}", "myself"
    yield primary, "FAILOVER", "to a replica"
    yield primary, "SET-CONFIG-EPOCH 1000", "does not know any other node"
    yield primary, "MEET 10.9.9.9 60000", "Invalid node address"
    yield primary, f"{migrate} {own_id}", "already served"
    yield primary, f"MIGRATION IMPORT {slot} {slot}", "already the owner"
    if has_keys:
        yield primary, "RESET", "containing keys"
        yield primary, "FLUSHSLOTS", "must be empty"
    if is_sync:
        yield primary, "BUMPEPOCH", "cluster-allow-data-loss"
        yield primary, f"DELSLOTS {slot}", "cluster-allow-data-loss"
    for replica in replicas[:1]:
        yield replica, f"FORGET {own_id}", "my master"
        yield replica, f"SETSLOT {slot} STABLE", "only with masters"
        yield primary, f"REPLICATE {replica.core.myself.id}", "only replicate a master"
        yield primary, f"{migrate} {replica.core.myself.id}", "ERR"
        if is_sync:
            yield replica, "FAILOVER TAKEOVER", "cluster-allow-data-loss"
    for other in [each for each in run.world.list_primaries() if each is not primary][:1]:
        other_id = other.core.myself.id
        yield primary, f"REPLICATE {other_id}", "must be empty"
        yield primary, f"SETSLOT {slot} IMPORTING {other_id}", "already the owner"
        yield other, f"SETSLOT {slot} MIGRATING {own_id}", "not the owner"
        yield other, f"{migrate} {own_id}", "not served by this node"
        yield other, "SYNCSLOTS FINISH unknown 1000", "ERR"
        yield primary, f"SYNCSLOTS ESTABLISH {other_id} name SLOTSRANGE {slot} {slot}", "ERR"
        if has_keys:
            yield primary, f"SETSLOT {slot} NODE {other_id}", "still hold keys"
            yield other, f"SETSLOT {slot} NODE {other_id}", "ERR"
        if is_sync:
            yield other, f"FORGET {own_id}", "cluster-allow-data-loss"


@drill(lambda settings: not settings.is_slow)
def make_slips(run: Injection) -> None:
    primary, *replicas = choose_shard(run)
    for replica in replicas:
        require_rejected(replica, "READONLY", "FLUSHALL")
    if run.world.settings.is_cluster:
        for node, command, error in _list_cluster_slips(run, primary, replicas):
            require_rejected(node, error, "CLUSTER", *command.split())
    else:
        for node, command, error in _list_standalone_slips(primary, replicas):
            require_rejected(node, error, *command.split())


def _establish(source: Node, slot: int) -> list[str]:
    return f"CLUSTER SYNCSLOTS ESTABLISH {source.core.myself.id} name SLOTSRANGE {slot} {slot}".split()


@contextmanager
def _allowing_flush(run: Injection, target: Node) -> Iterator[None]:
    """End the block if a client's flush ends the job, and closes its connection before a reply has been sent."""
    first_line = len(run.world.timeline.lines)
    try:
        yield
    except NodeUnreachable:
        lines = run.world.timeline.lines[first_line:]
        if not any(target.name in line.split() and "the database was flushed" in line for line in lines):
            raise


@drill(lambda settings: settings.shards > 1 and not settings.is_slow)
def pose_as_a_source(run: Injection) -> None:
    """A migration's commands skip ACL checks and redirects, so the target may run only writes to the moving slots."""
    source, target, slot = choose_move(run)
    inside = f"forbidden:{{{run.load.tag_of(slot)}}}"
    databases = len(target.data.keyspace.databases)
    strays = "FLUSHALL", "SET forbidden: 1", f"RENAME {inside} forbidden:", f"GET {inside}", "ACL USERS", "NO.SUCH"
    for stray in (*strays, f"SELECT {databases}", f"SELECT {'9' * 5000}"):
        wait_for_recovery(run)
        with _allowing_flush(run, target), target.connect() as connection:
            connection.call(*_establish(source, slot))
            try:
                connection.call("SET", inside, 1)  # A flush may end the job first.
                reply = connection.call(*stray.split())
            except OperatorError:
                continue
            raise OperatorError(f"{target} answers {stray} with {reply!r}")


@drill(lambda settings: settings.shards > 1 and not settings.is_slow)
def replace_a_source(run: Injection) -> None:
    """A job that follows a failed one at once must wait until the keys of that one have been purged."""
    source, target, slot = choose_move(run)
    establish = _establish(source, slot)
    with _allowing_flush(run, target), target.connect() as first, target.connect() as second:
        first.call(*establish)
        with suppress(OperatorError):  # A flush may end the job first.
            first.call("SET", f"forbidden:{{{run.load.tag_of(slot)}}}", 1)
        _, reply = second.pipeline([["CLUSTER", "MIGRATION", "CANCEL", "ALL"], establish])
        if reply != b"OK" or target.data.keyspace.count_in_slot(slot):
            raise OperatorError(f"{target} answers {reply!r} while it has leftover keys")


def _forge(sender: Node, epoch: int) -> Iterator[bytes]:
    """Yield datagrams that would raise the recipient's epoch or get a reply, but for one defect each."""
    keyring, myself = sender.data.bus_secret.keyring, sender.core.myself
    message = Message(Kind.PING, myself.id, myself.boot, 1 << 40, epoch, 0, None, (1, bytes(16)))
    valid = encode(message, keyring)
    yield from (valid[:-1], valid[:10], b"\0" + valid[1:], valid + bytes(1400))
    yield encode(message, Keyring([b"another secret"]))
    defects: list[dict[str, Any]] = [
        *({"body": body} for body in [(), ("1", b""), (-1, b""), 1]),
        *({"rumors": rumors} for rumors in [1, (1,), ((),), (("FAIL",),), ((int(RumorKind.FAIL), 1, 1),)]),
        {"digest": -1},
        {"sequence": 0},
        {"sender": myself.id[2:]},
        {"epoch": (1 << 64) - 1},
    ]
    record, padding = sender.core.records.introduction(), bytes(MEET_PADDED_BYTES)
    meets = (
        (1, "not a host", record, padding[len(record) :]),
        (1, "10.0.0.1", b"junk", padding),
        (1, "10.0.0.1", record, b""),
    )
    defects += ({"kind": Kind.MEET, "body": body} for body in meets)
    yield from (encode(replace(message, **defect), keyring) for defect in defects)


@drill(lambda settings: settings.is_cluster and not settings.is_slow)
def forge_datagrams(run: Injection) -> None:
    world = run.world
    sender, recipient = run.rng.sample(world.data_nodes, 2)
    run.hit(recipient)
    epoch = recipient.core.current_epoch + FORGED_EPOCH_STEP
    with DatagramSocket(world.operator).install() as sock:
        sock.bind((world.operator.machine.ip, 17000))
        for data in _forge(sender, epoch):
            sock.deliver(data, recipient.bus_endpoint)
        world.scheduler.sleep(0.05)
        if sock.events() or recipient.core.current_epoch >= epoch:
            raise OperatorError(f"{recipient} has accepted a forged datagram")
