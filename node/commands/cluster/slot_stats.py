"""CLUSTER SLOT-STATS: key counts and resource usage for each slot of this shard (Valkey 8: cluster_slot_stats.c)."""

from collections.abc import Callable
from functools import cache

from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ...execution.client import Client
from ...execution.observability.slot_stats import SlotCost
from ...protocol.arguments.numbers import parse_integer_between
from ...protocol.arguments.options import Options, choice, option
from ...protocol.errors import CommandError, SyntaxError_, subcommand_error
from ...protocol.reply import OK, array, bulk, integer
from ...server.data_node import DataNode
from ...storage.keyspace.sizes import slot_bytes
from ..components import node_command
from .admin import parse_slot, require_cluster

Measure = Callable[[int], int]
_UNUSED = SlotCost()

SAMPLES_TOTAL = 1024
SAMPLES_MAX = 64
"""The most keys sampled per slot to estimate its memory. SAMPLES_TOTAL is divided among the requested slots."""


def _parse_limit(word: bytes) -> int:
    error = f"Limit has to lie in between 1 and {SLOT_COUNT} (maximum number of slots)."
    return parse_integer_between(word, 1, SLOT_COUNT, error)


class _Order(Options):
    limit: int = option("LIMIT", _parse_limit, SLOT_COUNT, once=True)
    ascending: bool = choice({"ASC": True, "DESC": False}, default=False, once=True)


def _parse_order(args: list[bytes]) -> _Order:
    """Parse the options of ORDERBY, with Valkey's error message for a repeated option."""
    try:
        return _Order.parse(args, 4)
    except SyntaxError_:
        words = [word.upper() for word in args[4:]]
        if words.count(b"LIMIT") > 1 or words.count(b"ASC") + words.count(b"DESC") > 1:
            raise CommandError("Multiple filters of the same type are disallowed.") from None
        raise


def _shard_slots(server: DataNode, client: Client, first: int, last: int) -> list[int]:
    """Return the shard's slots in a range, and discard the statistics of the range's other slots."""
    core = server.cluster.core
    primary = core.myself if core.myself.is_primary else core.nodes.get(core.myself.primary_id)
    wanted, owned = slot_set.range_mask(first, last), primary.owned if primary is not None else 0
    server.observation.slot_stats.discard(slot_set.slots_of(wanted & ~owned))
    return [*slot_set.slots_of(wanted & owned)]


def _measures(server: DataNode, client: Client, slots: int) -> dict[bytes, Measure]:
    """Return a function for each available metric, by name. `slots` is the number of slots to be measured."""
    samples = min(SAMPLES_MAX, max(1, SAMPLES_TOTAL // max(1, slots)))
    databases = [*filter(None, server.keyspace.databases)]

    @cache
    def memory(slot: int) -> int:
        return sum(slot_bytes(database, slot, samples) for database in databases)

    costs = server.observation.slot_stats.costs
    found: dict[bytes, Measure] = {b"key-count": server.keyspace.count_in_slot}
    if server.observation.is_measuring_slots:
        found[b"cpu-usec"] = lambda slot: costs.get(slot, _UNUSED).cpu_ns // 1000
        found[b"memory-bytes"] = memory
        found[b"network-bytes-in"] = lambda slot: costs.get(slot, _UNUSED).input_bytes
        found[b"network-bytes-out"] = lambda slot: costs.get(slot, _UNUSED).output_bytes
    return found


@node_command(
    "cluster|slot-stats",
    arity=-4,
    flags="loading stale",
    since="8.2.0",
    group="cluster",
    tips=("nondeterministic_output", "request_policy:all_shards"),
)
def slot_stats(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER SLOT-STATS <SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC]> -> array

    Returns the key count of each slot in the shard, and its resource usage if cluster-slot-stats-enabled is set.
    Complexity: O(N) where N is the number of slots; O(N*log(N)) with ORDERBY
    """
    word = args[2].upper()
    if word == b"SLOTSRANGE" and len(args) == 5:
        first, last = parse_slot(args[3]), parse_slot(args[4])
        if first > last:
            raise CommandError(f"Start slot number {first} is greater than end slot number {last}")
        chosen = _shard_slots(server, client, first, last)
        measures = _measures(server, client, len(chosen))
    elif word == b"ORDERBY":
        owned = _shard_slots(server, client, 0, SLOT_COUNT - 1)
        measures = _measures(server, client, len(owned))
        measure = measures.get(args[3].lower())
        if measure is None:
            raise CommandError("Unrecognized sort metric for ORDERBY.")
        order = _parse_order(args)
        sign = 1 if order.ascending else -1
        chosen = sorted(owned, key=lambda slot: (sign * measure(slot), slot))[: order.limit]
    else:
        raise subcommand_error(args)
    return array([_encode_slot(client, slot, measures) for slot in chosen])


@node_command("cluster|measureslots", arity=2, flags="admin noscript no_multi stale", since="9.0.0", group="cluster")
def measure_slots(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER MEASURESLOTS -> OK

    Has the effect of cluster-slot-stats-enabled until this connection is closed or reset.
    Complexity: O(1)
    """
    require_cluster(server)
    server.observation.measure_slots_for(client)
    return OK


def _encode_slot(client: Client, slot: int, measures: dict[bytes, Measure]) -> bytes:
    fields = [part for name, measure in measures.items() for part in (bulk(name), integer(measure(slot)))]
    return array([integer(slot), client.resp.map(fields)])
