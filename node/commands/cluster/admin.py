"""CLUSTER subcommands for administration and slots, and ASKING, READONLY and READWRITE (Redis: cluster.c).

The handlers only parse arguments; `gossip.admin` implements the rules. Changes are persisted before the reply is sent.
"""

from contextlib import suppress
from ipaddress import ip_address
from itertools import islice

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ...cluster.cluster import Cluster
from ...cluster.secret import ONLY_LOOPBACK
from ...execution.client import CLIENT_ASKING, CLIENT_READONLY, Client
from ...execution.command import Command
from ...execution.scope import readable_keys
from ...persistence.checkpoints import Checkpoint
from ...protocol.arguments.numbers import integer_or_none, parse_integer
from ...protocol.errors import CommandError, SyntaxError_, as_text, subcommand_error
from ...protocol.reply import OK, bulk_array, integer, simple
from ...server.data_node import DataNode
from ..components import node_command
from ..docs import container_help

GROUP = "cluster"
ADMIN = "no_async_loading admin stale"


def require_cluster(server: DataNode) -> Cluster:
    """Return the cluster, or raise CommandError if cluster mode is disabled."""
    return server.cluster


def require_recipient(server: DataNode, node_id: bytes) -> None:
    """Reject another node's request unless it is meant for this node."""
    # 1. B stops. 2. A node of another cluster starts at B's address. 3. A must not use that cluster's keys.
    if node_id != server.cluster.core.myself.id.encode():
        raise CommandError("Another node is running at this address", "TRYAGAIN")


def parse_slot(word: bytes) -> int:
    """Parse a slot number, or raise CommandError."""
    slot = integer_or_none(word)
    if slot is None or not 0 <= slot < SLOT_COUNT:
        raise CommandError("Invalid or out of range slot")
    return slot


def _parse_slots(words: list[bytes]) -> list[int]:
    return [parse_slot(word) for word in words]


def _parse_slot_ranges(args: list[bytes]) -> list[int]:
    words = args[2:]
    if len(words) % 2:
        name = f"{as_text(args[0]).lower()}|{as_text(args[1]).lower()}"
        raise CommandError(f"wrong number of arguments for '{name}' command")
    slots: list[int] = []
    for first_word, last_word in zip(words[::2], words[1::2], strict=True):
        first, last = parse_slot(first_word), parse_slot(last_word)
        if first > last:
            raise CommandError(f"start slot number {first} is greater than end slot number {last}")
        slots.extend(range(first, last + 1))
    return slots


def _has_keys(client: Client) -> bool:
    return any(map(len, client.db.keyspace.databases))


@node_command("cluster|meet", arity=-4, flags=ADMIN, since="3.0.0", group=GROUP)
def meet(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER MEET ip port [cluster-bus-port] -> OK

    Forces a node to handshake with another node.
    Complexity: O(1)
    """
    cluster = server.cluster
    if len(args) > 5:
        raise subcommand_error(args)
    port = integer_or_none(args[3])
    if port is None:
        raise CommandError(f"Invalid base port specified: {as_text(args[3])}")
    bus_port = None
    if len(args) == 5:
        bus_port = integer_or_none(args[4])
        if bus_port is None:
            raise CommandError(f"Invalid bus port specified: {as_text(args[4])}")
    host = as_text(args[2])
    with suppress(ValueError):  # `meet` reports an invalid address.
        if not server.bus_secret.allows_peer(str(ip_address(host))):
            raise CommandError(ONLY_LOOPBACK)
    with cluster.driver.changing() as core:
        admin.meet(core, host, port, bus_port, cluster.driver.now_ms())
    return OK


@node_command("cluster|forget", arity=-3, flags=ADMIN, since="3.0.0", group=GROUP)
def forget(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER FORGET node-id [ALLOW-MAJORITY-LOSS] -> OK

    Removes a node from the cluster, until CLUSTER MEET adds it again. A running primary is not removed while it has
    slots, or outside MULTI, while it has keys. ALLOW-MAJORITY-LOSS removes a node whose vote the majority needs.

    Complexity: O(1)
    """
    cluster = server.cluster
    node_id, options = as_text(args[2]), [each.lower() for each in args[3:]]
    if options not in ([], [b"allow-majority-loss"]):
        raise CommandError("wrong number of arguments for 'cluster|forget' command")  # Redis has no options.
    is_checked = not client.may_block

    def attempt() -> None:
        nonlocal is_checked
        admin.require_unneeded(cluster.core, node_id, cluster.driver.now_ms(), allows_majority_loss=bool(options))
        if not is_checked:
            admin.require_no_imported_keys(cluster.core, node_id, cluster.driver.now_ms())
            is_checked = True
        node = cluster.core.nodes.get(node_id)
        admin.forget(cluster.core, node_id, cluster.driver.now_ms())
        if node is not None:
            caller = f"User {as_text(client.user.name)} at {as_text(client.peer)}"
            cluster.driver.report("notice", f"{caller} removed node {node.label}.")

    return cluster.run_when_answered(client, args, attempt)


@node_command("cluster|replicate", arity=3, flags=ADMIN, since="3.0.0", group=GROUP)
def replicate(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER REPLICATE node-id -> OK

    Configure a node as replica of a master node.
    Complexity: O(1)
    """
    cluster = server.cluster
    has_keys = _has_keys(client)
    with cluster.driver.changing() as core:
        admin.replicate(core, as_text(args[2]), has_keys=has_keys, now_ms=cluster.driver.now_ms())
    return OK


@node_command("cluster|failover", arity=-2, flags=ADMIN, since="3.0.0", group=GROUP)
def failover(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER FAILOVER [FORCE | TAKEOVER] -> OK

    Forces a replica to perform a manual failover of its master.
    Complexity: O(1)
    """
    cluster = server.cluster
    mode = args[2].lower() if len(args) == 3 else b""
    if len(args) > 3:
        raise subcommand_error(args)
    if mode not in (b"", b"force", b"takeover"):
        raise SyntaxError_
    if not mode and server.state.is_replica and (rejection := server.append_only.rejection) is not None:
        raise rejection
    with cluster.driver.changing() as core:
        admin.failover(core, mode.decode(), cluster.driver.now_ms())
    return OK


@node_command("cluster|reset", arity=-2, flags="admin stale noscript", since="3.0.0", group=GROUP)
def reset(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER RESET [HARD | SOFT] [NOSLOTS] -> OK

    Resets a node. With NOSLOTS, a node that has slots refuses.
    Complexity: O(N) where N is the number of known nodes. The command may execute a FLUSHALL as a side effect.
    """
    cluster = server.cluster
    if args[-1].lower() == b"noslots":
        if cluster.core.myself.owned:
            raise CommandError("This node has slots")
        args = args[:-1]
    mode = args[2].lower() if len(args) == 3 else b"soft"
    if len(args) > 3:
        raise subcommand_error(args)
    if mode not in (b"hard", b"soft"):
        raise SyntaxError_
    hard, has_keys = mode == b"hard", _has_keys(client)
    with cluster.driver.changing() as core:
        admin.require_spare_replica(core)
        cluster.durability.set_aside_before_reset()
        admin.reset(core, hard=hard, has_keys=has_keys, now_ms=cluster.driver.now_ms())
    if server.append_only.is_on:
        server.append_only.sync()  # After a power cut, the node would claim the slots of its old keys, and serve them.
    return OK


def _list_queued(client: Client, *names: str) -> list[list[bytes]]:
    """Return the arguments of the named commands in the client's transaction."""
    queued = () if client.transaction is None else client.transaction.commands
    return [args for command, args in queued if command.name in names]


def _queue_bump_epoch(server: DataNode, client: Client, command: Command, args: list[bytes]) -> bytes:
    """Take the epoch before the reply QUEUED, because EXEC cannot wait for a vote. A failure aborts the transaction."""
    transaction = client.transaction
    assert transaction is not None
    if transaction.aborted or not client.config.cluster_enabled:
        return client.queue(command, args)
    cluster = server.cluster

    def attempt() -> bytes:
        added = [parse_slot(word) for each in _list_queued(client, "cluster|addslots") for word in each[2:]]
        if not (added and admin.outrank_unseen_claims(cluster.core, added, cluster.driver.now_ms(), may_wait=True)):
            admin.bump_epoch(cluster.core, cluster.driver.now_ms())
        transaction.aborted = False
        return client.queue(command, args)

    client.command, transaction.aborted = command, True
    return cluster.run_when_answered(client, args, attempt, is_queuing=True)


@node_command("cluster|bumpepoch", arity=2, flags=ADMIN, since="3.0.0", group=GROUP, tips=("nondeterministic_output",),
              queue=_queue_bump_epoch)  # fmt: skip
def bump_epoch(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER BUMPEPOCH -> BUMPED epoch | STILL epoch

    Advances the cluster config epoch. A primary with replicas waits for a majority's vote. Inside MULTI, the epoch is
    taken when the command is queued.

    Complexity: O(1)
    """
    cluster = server.cluster
    if client.transaction is not None:
        return simple(b"BUMPED %d" % cluster.core.myself.config_epoch)

    def attempt() -> bytes:
        is_bumped = admin.bump_epoch(cluster.core, cluster.driver.now_ms())
        return simple(b"%b %d" % (b"BUMPED" if is_bumped else b"STILL", cluster.core.myself.config_epoch))

    return cluster.run_when_answered(client, args, attempt)


@node_command("cluster|set-config-epoch", arity=3, flags=ADMIN, since="3.0.0", group=GROUP)
def set_config_epoch(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER SET-CONFIG-EPOCH config-epoch -> OK

    Sets the configuration epoch for a new node.
    Complexity: O(1)
    """
    cluster = server.cluster
    epoch = parse_integer(args[2])
    with cluster.driver.changing() as core:
        admin.set_config_epoch(core, epoch, cluster.driver.now_ms())
    return OK


@node_command("cluster|saveconfig", arity=2, flags=ADMIN, since="3.0.0", group=GROUP)
def save_config(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER SAVECONFIG -> OK

    Forces a node to save the cluster configuration to disk.
    Complexity: O(1)
    """
    try:
        server.cluster.driver.save()
    except OSError as error:
        raise CommandError(f"error saving the cluster node config: {error.strerror}") from None
    return OK


# Slots


def _add(server: DataNode, client: Client, args: list[bytes], slots: list[int]) -> bytes:
    cluster = server.cluster
    checkpoint = save_empty_slots(server, client, slots)

    def attempt() -> None:
        is_bumped = bool(_list_queued(client, "cluster|bumpepoch"))
        if not is_bumped:
            admin.outrank_unseen_claims(cluster.core, slots, cluster.driver.now_ms(), may_wait=client.may_block)
        admin.add_slots(cluster.core, slots, cluster.driver.now_ms(), is_bumped=is_bumped)

    return cluster.run_when_answered(client, args, attempt, checkpoint)


def save_empty_slots(server: DataNode, client: Client, slots: list[int]) -> Checkpoint:
    checkpoint = server.migrations.save_empty_slots(slots, awaits_replicas=client.may_block)
    if checkpoint.is_saved is None and not client.may_block:
        raise CommandError("This node must first save a snapshot, which cannot happen inside MULTI", "TRYAGAIN")
    return checkpoint


def _delete(cluster: Cluster, client: Client, slots: list[int]) -> bytes:
    # A transaction may add the slots again. Nodes that heard of the gap in between would answer CLUSTERDOWN.
    is_deferred = bool(_list_queued(client, "cluster|addslots", "cluster|addslotsrange"))
    with cluster.driver.changing(defers_effects=is_deferred) as core:
        admin.del_slots(core, slots, cluster.driver.now_ms())
    if is_deferred:
        cluster.driver.apply_effects_soon()
        cluster.router.refresh()  # The deferred effects would do this too late for the transaction's next command.
    return OK


@node_command("cluster|addslots", arity=-3, flags=ADMIN, since="3.0.0", group=GROUP)
def add_slots(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER ADDSLOTS slot [slot ...] -> OK

    Assigns new hash slots to a node.
    Complexity: O(N) where N is the total number of hash slot arguments
    """
    return _add(server, client, args, _parse_slots(args[2:]))


@node_command("cluster|addslotsrange", arity=-4, flags=ADMIN, since="7.0.0", group=GROUP)
def add_slots_range(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER ADDSLOTSRANGE start-slot end-slot [start-slot end-slot ...] -> OK

    Assigns new hash slot ranges to a node.
    Complexity: O(N) where N is the total number of the slots between the start slot and end slot arguments.
    """
    return _add(server, client, args, _parse_slot_ranges(args))


@node_command("cluster|delslots", arity=-3, flags=ADMIN, since="3.0.0", group=GROUP)
def del_slots(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER DELSLOTS slot [slot ...] -> OK

    Sets hash slots as unbound for a node.
    Complexity: O(N) where N is the total number of hash slot arguments
    """
    return _delete(server.cluster, client, _parse_slots(args[2:]))


@node_command("cluster|delslotsrange", arity=-4, flags=ADMIN, since="7.0.0", group=GROUP)
def del_slots_range(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER DELSLOTSRANGE start-slot end-slot [start-slot end-slot ...] -> OK

    Sets hash slot ranges as unbound for a node.
    Complexity: O(N) where N is the total number of the slots between the start slot and end slot arguments.
    """
    return _delete(server.cluster, client, _parse_slot_ranges(args))


@node_command("cluster|flushslots", arity=2, flags=ADMIN, since="3.0.0", group=GROUP)
def flush_slots(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER FLUSHSLOTS -> OK

    Deletes all slots information from a node.
    Complexity: O(1)
    """
    cluster = server.cluster
    has_keys = _has_keys(client)
    with cluster.driver.changing() as core:
        admin.flush_slots(core, has_keys=has_keys, now_ms=cluster.driver.now_ms())
    return OK


@node_command("cluster|keyslot", arity=3, flags="stale", since="3.0.0", group=GROUP)
def keyslot(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER KEYSLOT key -> integer

    Returns the hash slot of a key in the selected database.
    Complexity: O(N) where N is the number of bytes in the key
    """
    require_cluster(server)
    return integer(client.db.slot_of(args[2]))


def _is_hidden(server: DataNode, slot: int) -> bool:
    """Return whether CLUSTER SETSLOT's job is filling or purging a slot here. A tool must not move those keys."""
    slot_map = server.cluster.core.slot_map
    is_marked = slot in slot_map.leaving or slot in slot_map.arriving
    return is_marked and not slot_map.owned[slot] and slot not in slot_map.importing


@node_command("cluster|countkeysinslot", arity=3, flags="stale", since="3.0.0", group=GROUP)
def count_keys_in_slot(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER COUNTKEYSINSLOT slot -> integer

    Returns the number of keys in a hash slot of the selected database.
    Complexity: O(1)
    """
    require_cluster(server)
    slot = parse_integer(args[2])
    if not 0 <= slot < SLOT_COUNT:
        raise CommandError("Invalid slot")
    return integer(0 if _is_hidden(server, slot) else len(client.db.keys_in_slot(slot)))


@node_command(
    "cluster|getkeysinslot",
    arity=4,
    flags="stale",
    since="3.0.0",
    group=GROUP,
    tips=("nondeterministic_output",),
)
def get_keys_in_slot(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER GETKEYSINSLOT slot count -> array of keys

    Returns the key names in a hash slot of the selected database.
    Complexity: O(N) where N is the number of requested keys
    """
    require_cluster(server)
    slot, count = parse_integer(args[2]), parse_integer(args[3])
    if not 0 <= slot < SLOT_COUNT or count < 0:
        raise CommandError("Invalid slot or number of keys")
    if _is_hidden(server, slot):
        return bulk_array([])
    keys = client.db.keys_in_slot(slot)
    names = [*islice(readable_keys(client, keys), count)]
    if count and len(keys) and not names and slot in server.cluster.core.slot_map.migrating:
        # A tool would take the empty list to mean that it has moved all keys, and give the slot away.
        raise CommandError("No permissions to access the remaining keys of the migrating slot", "NOPERM")
    return bulk_array(names)


@node_command("cluster|help", arity=2, flags="loading stale", since="5.0.0", group=GROUP)
def cluster_help(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    require_cluster(server)
    return container_help(client)


# Connection state


@node_command("asking", arity=1, flags="fast", categories="connection", since="3.0.0", group=GROUP)
def asking(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """ASKING -> OK

    Signals that a cluster client is following an -ASK redirect.
    Complexity: O(1)
    """
    require_cluster(server)
    client.flags |= CLIENT_ASKING
    return OK


@node_command("readonly", arity=1, flags="fast loading stale", categories="connection", since="3.0.0", group=GROUP)
def readonly(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """READONLY -> OK

    Enables read-only queries for a connection to a Redis Cluster replica node.
    Complexity: O(1)
    """
    require_cluster(server)
    client.flags |= CLIENT_READONLY
    return OK


@node_command("readwrite", arity=1, flags="fast loading stale", categories="connection", since="3.0.0", group=GROUP)
def readwrite(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """READWRITE -> OK

    Enables read-write queries for a connection to a Redis Cluster replica node.
    Complexity: O(1)
    """
    require_cluster(server)
    client.flags &= ~CLIENT_READONLY
    return OK
