"""The driver of `chaos`: injects one fault at a time into a local cluster, and measures outages and lost writes."""

import math
import random
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing, nullcontext
from dataclasses import dataclass, replace
from itertools import cycle, islice, pairwise

from ..admin.plan import Address
from ..admin.waiting import wait_for
from ..diagnostics.bus_status import gather_bus
from ..errors import OperatorError
from .arena import Arena, Injection, Shard, list_shards
from .checks import check_history
from .clients import BundledClient, StandaloneClient
from .cpu_load import CpuLoad
from .episode import FAULT_FREE_S, run_episode
from .faults import FAULTS, Fault, Impact
from .history import History, Operation, Outcome
from .load import BATCH_SIZE, RETRY_TIMEOUT_S, Load, Recorder, Worker
from .models import READ
from .schedule import ScheduledFault, plan_episodes
from .workloads import UniqueWrites, find_tags, tag_slot

CHAOS_FAULTS = {name: fault for name, fault in FAULTS.items() if not fault.verify_only}
CALM = Fault("calm", "Inject no fault", lambda _: nullcontext(), Impact.PLANNED, shards=0, hold_s=(5.0, 5.0))
QUANTILES = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "max": 1.0}
DEFAULT_RATE_PER_S = 1_000
PROBE_RATE_PER_S = 500
TAGS_PER_SHARD = 64
REQUEST_TIMEOUT_MS = 300.0
"""Short, so that a frozen node costs the client less time than the cluster needs to replace it."""
FILLER_KEYS = 20_000
_CLIENT, _PROBE = "bundled", "probe"


@dataclass(frozen=True, slots=True)
class Outage:
    """What one fault did. Each outage is the longest time without an acknowledged write.

    Attributes:
        outage_ms: Of the shard that was hit, as the probes saw it, or None without a fault.
        client_outage_ms: Of the affected slots, as the bundled client saw it.
        other_outage_ms: The same for all other slots.
        errors: Those of the bundled client's requests that did not succeed.
        suspicions: How often a node suspected another.
        false_failovers: The failovers beyond those that the fault may cause.
    """

    fault: str
    detail: str
    outage_ms: float | None
    client_outage_ms: float
    other_outage_ms: float
    heal_ms: float
    writes: int
    lost: int
    errors: list[str]
    suspicions: int
    failovers: int
    false_failovers: int
    violations: list[str]


class OutageLoad(Load):
    """Writes new keys to every shard through the bundled client, which retries until the shard is back.

    Each node of the `probed` shard also gets writes directly. A probe has no redirects or backoff, so it measures the
    cluster and not a client.
    """

    def __init__(self, arena: Arena, shards: Sequence[Shard], rate_per_s: float, probed: Shard | None = None) -> None:
        self._arena = arena
        self._access = replace(arena.access, timeout_ms=REQUEST_TIMEOUT_MS)
        tags = find_tags({shard.primary.node_id: shard.slots for shard in shards}, TAGS_PER_SHARD)
        self._writers = [UniqueWrites(each) for each in tags.values()]
        rate_each = rate_per_s / (1 - UniqueWrites.READ_SHARE) / len(tags)
        workers = [Worker(self._connect(_CLIENT), [each], random.Random(), rate_each) for each in self._writers]
        slots = {tag_slot(tag) for each in tags.values() for tag in each}
        if probed is not None:
            tag = min(tags[probed.primary.node_id], key=tag_slot)
            slots.remove(tag_slot(tag))  # It must stay in its shard, and faults move `slots` and the highest others.
            workers += [self._make_probe(member.address, tag) for member in probed.members]
        super().__init__(workers, slots)

    def _connect(self, name: str) -> Recorder:
        # Repeating a SET of a key that nothing else writes does no harm.
        seeds = self._arena.cluster.running_addresses()
        client = BundledClient(seeds, self._access, retry_timeout_ms=RETRY_TIMEOUT_S * 1000, retry_writes=True)
        return Recorder(name, client, self._arena.history)

    def _make_probe(self, address: Address, tag: str) -> Worker:
        recorder = Recorder(_PROBE, StandaloneClient(lambda: address, self._access), self._arena.history)
        return Worker(recorder, [UniqueWrites([tag], read_share=0)], random.Random(), PROBE_RATE_PER_S)

    def prepare_migration(self, slots: frozenset[int]) -> None:
        """Write `FILLER_KEYS` keys to the slots, so that moving them takes a while. They count like any other write."""
        tags = [(writer, tag) for writer in self._writers for tag in writer.tags if tag_slot(tag) in slots]
        requests = (writer.write(tag) for writer, tag in islice(cycle(tags), FILLER_KEYS))
        with closing((recorder := self._connect("filler")).client):
            while pipeline := list(islice(requests, BATCH_SIZE)):
                recorder.execute(pipeline)

    def wait_until_writable(self) -> None:
        """Wait until every shard has acknowledged a new write of the bundled client, or raise ClusterUnready."""
        now_s = self._arena.history.now()
        problem = "a shard accepts no writes"
        wait_for(lambda: problem if any(each.last_write_s < now_s for each in self._writers) else None, RETRY_TIMEOUT_S)


def choose_faults(names: Sequence[str], arena: Arena) -> list[Fault]:
    """Return the named faults, or all that the cluster is large enough for.

    Raises:
        OperatorError: If a node is not local, or the cluster is too small for a named fault, or for all of them.
    """
    with arena.read() as topology:
        for member in topology.members.values():
            if arena.cluster.find_node(member.node_id) is None:
                raise OperatorError(f"cannot inject faults into {member.address}, because it is not a local node")
        replicated = sum(1 for shard in list_shards(topology) if shard.replicas)

    def shards_needed(fault: Fault) -> int:
        # Two simultaneous elections need a third shard for their majority.
        return fault.shards + (fault.failovers > 1)

    chosen = [CHAOS_FAULTS[name] for name in dict.fromkeys(names or CHAOS_FAULTS)]
    fit = [fault for fault in chosen if shards_needed(fault) <= replicated]
    if not fit or (names and len(fit) < len(chosen)):
        needed = max(map(shards_needed, chosen))
        raise OperatorError(f"the cluster has {replicated} shards with a replica; the faults need up to {needed}")
    return fit


def measure_outages(
    arena: Arena, faults: Sequence[Fault], seed: int, rate_per_s: float, cpu_load: CpuLoad | None = None
) -> Iterator[Outage]:
    """Inject the faults in random order without end. Before each result, the cluster has healed and is cleaned up.

    Raises:
        OperatorError: If a fault cannot be carried out, or the cluster does not heal.
    """
    arena.begin()
    counters = _Counters(arena)
    with arena.read() as topology:
        replicated = sum(1 for shard in list_shards(topology) if shard.replicas)
    for (scheduled,) in plan_episodes(faults, replicated, 1, seed, overlap=False):
        with arena.read() as topology:
            shards = sorted(list_shards(topology), key=lambda shard: not shard.replicas)
            if cpu_load is not None:
                cpu_load.refresh(topology)
        yield _measure(arena, shards, scheduled, rate_per_s, counters)


def _measure(
    arena: Arena, shards: Sequence[Shard], scheduled: ScheduledFault, rate_per_s: float, counters: _Counters
) -> Outage:
    history = arena.history = History()
    probed = shards[scheduled.shards[0]] if scheduled.shards else None
    hit_slots, served_s = frozenset[int](), 0.0

    def hold(_: ScheduledFault, injection: Injection) -> None:
        nonlocal hit_slots, served_s
        time.sleep(0 if probed else scheduled.hold_s)
        load.wait_until_writable()
        hit_slots, served_s = injection.slots, history.now()

    with OutageLoad(arena, shards, rate_per_s, probed) as load:
        (event,) = run_episode(arena, load, shards, [scheduled], hold)
        healed_s = history.now()
        time.sleep(FAULT_FREE_S)
    if event.error:
        raise OperatorError(f"{event.name} was not completed: {event.error}")
    arena.check_slots()
    with arena.connect() as driver:
        found = {read.key: read.result for read in driver.read_all(load.final_reads())}
    _remove_keys(arena, found)
    writes = [op for op in history.select(Operation) if op.function != READ and op.outcome is Outcome.OK]

    def client_outage_ms(parts: Iterable[frozenset[int]]) -> float:
        own = [(tag_slot(op.key), op.end_s) for op in writes if op.client == _CLIENT]
        times_s = ([at_s for slot, at_s in own if slot in part] for part in parts if part & load.slots)
        return max((longest_gap_ms(each, event.start_s, healed_s) for each in times_s), default=0.0)

    probe_times_s = [op.end_s for op in writes if op.client == _PROBE]
    counted = counters.read_increase()
    return Outage(
        fault=event.name,
        detail=event.detail,
        outage_ms=longest_gap_ms(probe_times_s, event.start_s, served_s) if probed else None,
        client_outage_ms=client_outage_ms(shard.slots & hit_slots for shard in shards),
        other_outage_ms=client_outage_ms(shard.slots - hit_slots for shard in shards),
        heal_ms=1000 * (healed_s - served_s),
        writes=len(writes),
        lost=sum(found[op.key] != op.args[0] for op in writes),
        errors=[op.error for op in history.select(Operation) if op.client == _CLIENT and op.error],
        suspicions=counted["suspicions"],
        failovers=counted["failovers"],
        false_failovers=max(0, counted["failovers"] - scheduled.fault.failovers),
        violations=[f"{each.kind}: {each.summary}" for each in check_history(history).violations],
    )


def _remove_keys(arena: Arena, keys: Collection[str]) -> None:
    with arena.read() as topology:
        for shard in list_shards(topology):
            slots = shard.slots
            shard.primary.connection.pipeline(("UNLINK", key) for key in keys if tag_slot(key) in slots)


class _Counters:
    """Tracks the nodes' counters, which start from zero after a restart."""

    def __init__(self, arena: Arena) -> None:
        self._arena = arena
        self._last: dict[str, Counter[str]] = {}
        self.read_increase()

    def read_increase(self) -> Counter[str]:
        """Return the increase since the last call, summed over all nodes."""
        total: Counter[str] = Counter()
        with self._arena.read() as topology:
            for member in topology.members.values():
                bus, process = gather_bus([member]), member.info["run_id"]
                now = Counter(failovers=bus.promotions, suspicions=bus.suspicions)
                total += now - self._last.get(process, Counter())
                self._last[process] = now
        return total


def longest_gap_ms(times_s: Iterable[float], since_s: float, until_s: float) -> float:
    """Return the length of the longest part of an interval that contains none of the times."""
    inside_s = sorted(at_s for at_s in times_s if since_s < at_s < until_s)
    return 1000 * max(later - earlier for earlier, later in pairwise([since_s, *inside_s, until_s]))


def quantiles(values: Iterable[float]) -> dict[str, float]:
    """Return the nearest-rank p50, p90, p99 and maximum, or an empty dict for no values."""
    ordered = sorted(values)
    return {name: ordered[math.ceil(share * len(ordered)) - 1] for name, share in QUANTILES.items() if ordered}
