"""Enforcement of `maxmemory`.

The limit applies to allocated memory (see `host.allocated`), except for data that replicas have yet to read and
requests that could never fit. Before replies are sent, the node checks whether it may be over the limit and evicts for
a bounded time. Only if that is not enough does an admission check make each command that may allocate memory evict
first, or fail with OOM.

The C allocator reports how much an eviction has freed. Pure Python estimates it, and the next measurement corrects
that.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from sys import getsizeof

from ...host.allocated import Allocated, LibraryMemory, buffer_bytes
from ...host.clock import start_time_slice
from ...host.system import HOST
from ...networking.reactor import Reactor
from ...networking.traffic import Stats
from ...protocol.errors import OOM, CommandError
from ...storage.keyspace.accesses import Accesses, AccessMetric
from ...storage.keyspace.database import Database
from ...storage.keyspace.sizes import key_bytes
from ...storage.lazy_free import LazyFree
from ..admission import Admission
from ..blocking import Blocking
from ..client import CLIENT_TRUSTED, Client
from ..command import CHECK_DENYOOM, Command
from ..context import NodeContext
from ..dispatch.dispatcher import Dispatcher
from ..observability.latency import LatencyMonitor
from .client_eviction import ClientEviction
from .defrag import Defragmenter
from .eviction_hold import FULL_MIN_BYTES, EvictionHold
from .eviction_pool import POLICIES, Candidates, rank_policy

STEP_NS_PER_TENACITY = 50_000
TENACITY_GROWTH = 1.15
"""A step takes 50 µs per point of maxmemory-eviction-tenacity up to 10, then 15% more per point.

At 100 it is unlimited (Redis: evictionTimeLimitUs).
"""
LINEAR_TENACITY, UNLIMITED_TENACITY = 10, 100
STEP_MAX_NS = 4_000_000
"""The longest step at any tenacity below 100."""

URGENT_BYTES = 4 << 20
URGENT_FACTOR = 3
"""Steps take this many times longer while more than `URGENT_BYTES` remain to be freed."""

LARGE_BYTES = 1 << 20
"""A command must call `admit` before growing a value to this size."""

SLACK_SHARE = 2048
"""Eviction continues to 1/2048 below the limit, so that it need not resume after every write."""

OVERRUN_SHARE = 20
"""Background work may exceed the limit by 1/20, so that a full node or its replica can rebuild the indexes it had."""

RELOAD_SHARE = 4
"""A node that has loaded up to 1/4 more than its limit is merely full. The same keys can take 6% more after a reload,
and a cache that kept that size would grow with each restart."""

GROWTH_PER_INPUT_BYTE = 8
"""An upper bound of the memory that small values take per byte of input."""

MEASUREMENT_INTERVAL_FACTOR = 4
"""The interval between measurements, as a multiple of their duration."""

SAMPLES = 5
"""The number of elements sampled to estimate a collection's size."""


@dataclass(eq=False)
class Eviction:
    """Evicts keys. `evict_if_needed` runs after each event-loop iteration, and `step` in a background task."""

    context: NodeContext
    blocking: Blocking
    dispatcher: Dispatcher
    reactor: Reactor
    clients: dict[int, Client]
    allocated: Allocated
    stats: Stats
    latency: LatencyMonitor
    lazy_free: LazyFree
    defragmenter: Defragmenter
    client_eviction: ClientEviction
    not_counted_bytes: Callable[[], int]
    """Returns the memory that does not count towards the limit (Redis: freeMemoryGetNotCountedMemory)."""
    on_exhausted: Callable[[], None]
    """Called when memory is over the limit and no key can be evicted."""
    free_derived_state: Callable[[Database, bytes], bool]
    """Removes an evicted key from the indexes of modules, and returns whether there are any."""
    hold: EvictionHold

    def __post_init__(self) -> None:
        self._config = self.context.config
        self._keyspace = self.context.keyspace
        self._state = self.context.state
        self._started_ms = self.context.clock.unix_ms
        self._policy = POLICIES["noeviction"]
        self._candidates: Candidates | None = None
        self.accesses: Accesses | None = None
        self._limit = self._config.maxmemory, rank_policy(self._config.maxmemory_policy)
        self._over_bytes = 0
        """The distance from `maxmemory` at the last measurement. It is negative below the limit."""
        self._excess_bytes = 0
        """The amount still to be freed, as of the last measurement."""
        self._excluded_bytes = 0
        self._oversized_request: Sequence[bytes] = ()
        """A request that was rejected in this iteration. The rest of its pipeline must not evict keys for it."""
        self._next_measurement_ns = 0
        self._is_checking = False
        self._dirty = 0
        self._input_bytes = 0
        """The total input from clients at the last measurement."""
        self._measured_marker = (0, False)
        """The result of `_deletion_marker` at the last measurement."""
        self.evicted_keys = 0
        self._exceeded_since_ms = 0
        self._exceeded_ms = 0
        for name in ("maxmemory", "maxmemory-policy", "maxmemory-samples", "lfu-log-factor", "lfu-decay-time"):
            self._config.on_change(name, self.configure)
        self.configure()

    # Configuration

    def configure(self) -> None:
        """Apply the current maxmemory directives."""
        config = self._config
        self._policy = POLICIES[config.maxmemory_policy]
        metric = self._policy.metric
        if metric is not None and (self.accesses is None or self.accesses.metric is not metric):
            self._set_metric(metric)
        elif metric is None and self.accesses is not None and self.accesses.metric is not AccessMetric.USED:
            self._set_metric(None)
        if self.accesses is not None:
            self.accesses.log_factor, self.accesses.decay_minutes = config.lfu_log_factor, config.lfu_decay_time
        if self._policy.evicts:
            self._candidates = Candidates(self._keyspace, self._policy, self.accesses, config.maxmemory_samples)
        else:
            self._candidates = None
        hooks = self.reactor.before_send
        if (self.evict_if_needed in hooks) is not bool(config.maxmemory):
            if config.maxmemory:
                hooks.insert(0, self.evict_if_needed)
            else:
                hooks.remove(self.evict_if_needed)
                self._oversized_request = ()
        self.check_limit()
        old_bytes, old_rank = self._limit
        self._limit = limit_bytes, rank = config.maxmemory, rank_policy(config.maxmemory_policy)
        if limit_bytes and (not old_bytes or limit_bytes < old_bytes or rank > old_rank):
            self.hold.begin()  # CONFIG SET ends the hold at once, to evict as Redis does.
            self._review_hold()

    def _set_metric(self, metric: AccessMetric | None) -> None:
        self.accesses = (
            None if metric is None else Accesses(metric, self.context.clock, self._keyspace.rng, self._started_ms)
        )
        self._keyspace.track_accesses(self.accesses)

    def access_metadata(self) -> Accesses:
        """Return the access metadata for OBJECT, and start recording it if necessary."""
        if self.accesses is None:
            self._set_metric(AccessMetric.USED)
        assert self.accesses is not None
        return self.accesses

    def cron(self) -> None:
        if self.accesses is not None:
            self.accesses.tracks_reads = not self._state.shares_memory
        if self._may_measure():
            self._review_hold()
        if self._over_bytes > 0 and self._policy.evicts:
            self.hold.save()

    def on_role_change(self) -> None:
        """Keep a promoted replica from shrinking if it is far over the limit, as after a step that it has missed."""
        self._hold_if_over_by(OVERRUN_SHARE)

    def on_data_loaded(self) -> None:
        """Keep a restarted node from shrinking if it is far over the limit, as with a wrong unit in its config file."""
        self._hold_if_over_by(RELOAD_SHARE)
        self.check_limit()

    def _hold_if_over_by(self, share: int) -> None:
        if self._config.maxmemory and self._policy.evicts and not self._state.is_replica:
            self._measure()
            if self._over_bytes > max(self._config.maxmemory // share, FULL_MIN_BYTES):
                self.hold.begin()

    def _review_hold(self, *, is_for_write: bool = False) -> None:
        if (is_for_write and not self.hold.is_active()) or not self.hold.needs_review():
            return
        if LibraryMemory.reserved_bytes:
            return  # While a library loads, its reserve would make the data seem to fit.
        if self._config.maxmemory and self._policy.evicts:
            self._measure()
            self.hold.review(self._config.maxmemory, self._over_bytes, is_for_write=is_for_write)
        else:
            self.hold.end()
        if is_for_write:
            self._measure()  # The limit may have changed.

    # Measuring

    def _transient_bytes(self) -> int:
        """Return the memory that soon stops counting: pending replies, requests that could never fit, and libraries.

        The replies to a slow reader do count, unless it has sent CLIENT NO-EVICT, as the tools do to read large values.
        """
        limit_bytes, transient_bytes = self._config.maxmemory, sum(map(getsizeof, self._oversized_request))
        for client in self.clients.values():
            if (connection := client.connection) is None:
                continue
            if client.out and (client.no_evict or not connection.writing) and client.feed is None:
                transient_bytes += buffer_bytes(client.out)
            if connection.parser.pending_bytes and connection.parser.expected_bytes >= limit_bytes:
                transient_bytes += connection.parser.held_max_bytes
        return transient_bytes + LibraryMemory.reserved_bytes

    def _measure(self) -> None:
        began_ns = HOST.monotonic_ns()
        limit_bytes = self._config.maxmemory
        self._input_bytes, self._measured_marker = self.stats.net_input_bytes, self._deletion_marker()
        self.defragmenter.release()
        over_bytes = self.allocated.measure() - limit_bytes if limit_bytes else 0
        self._excluded_bytes = self.not_counted_bytes() + self._transient_bytes() if over_bytes > 0 else 0
        self._over_bytes = over_bytes = over_bytes - self._excluded_bytes
        if self.hold.raised_limit_bytes > limit_bytes:
            over_bytes -= self.hold.raised_limit_bytes - limit_bytes
        self._excess_bytes = over_bytes + limit_bytes // SLACK_SHARE if over_bytes > 0 else 0
        now_ms = self.context.clock.monotonic_ms
        if over_bytes > 0:
            self._exceeded_since_ms = self._exceeded_since_ms or now_ms
        elif self._exceeded_since_ms:
            self._exceeded_ms += now_ms - self._exceeded_since_ms
            self._exceeded_since_ms = 0
        ended_ns = HOST.monotonic_ns()
        self._next_measurement_ns = ended_ns + MEASUREMENT_INTERVAL_FACTOR * (ended_ns - began_ns)

    def _may_measure(self) -> bool:
        return HOST.monotonic_ns() >= self._next_measurement_ns

    def check_limit(self) -> None:
        """Measure now, and enable the admission check if memory is short. This does not evict."""
        self._measure()
        self._set_admission_check(self._excess_bytes > 0 and self._applies())

    def _applies(self) -> bool:
        """Return whether the limit applies, which it does not while loading, paused or halted, or on a replica."""
        is_follower = self._state.is_replica and self._config.replica_ignore_maxmemory
        return not (
            self._state.is_loading or is_follower or self.blocking.pauses.active or self.context.expiry_rule.is_halted
        )

    def _may_evict(self) -> bool:
        """Return whether keys may be evicted now, which they may not during a script or transaction."""
        return self._applies() and self.context.journal.held is None

    def on_large_request(self, commands: list[list[bytes]]) -> None:
        """Check the limit after receiving more of a large request, which is `commands[0]` if it is complete."""
        if not (limit_bytes := self._config.maxmemory):
            return
        # In pure Python, the latest measurement may be older than the request.
        if self.allocated.latest() > limit_bytes or (commands and sum(map(len, commands[0])) >= limit_bytes):
            self.check_limit()
            if commands:  # Measure again before evicting, because the request may be gone by then.
                self._next_measurement_ns = 0

    def admit(self, client: Client, size_bytes: int, more_bytes: int) -> None:
        """Check that a value may grow by `more_bytes` to `size_bytes`, for commands like SETRANGE.

        Raises:
            CommandError: OOM if it could never fit, or if memory is full and no key can be evicted.
        """
        limit_bytes = self._config.maxmemory
        if not limit_bytes or client.flags & CLIENT_TRUSTED or not self._applies():
            return
        if size_bytes >= LARGE_BYTES and (size_bytes >= limit_bytes or not self._make_room(more_bytes)):
            raise CommandError(OOM.message, OOM.code)
        self.allocated.expect(more_bytes)

    def _make_room(self, more_bytes: int) -> bool:
        """Return whether `more_bytes` may be allocated. If they exceed the limit, later commands evict for them."""
        allowed_bytes = self._config.maxmemory - more_bytes
        if self.allocated.latest() > allowed_bytes:
            allowed_bytes += self.not_counted_bytes()  # This walks the backlog, so it is skipped while there is room.
        if self.allocated.latest() <= allowed_bytes:
            return True
        self._review_hold(is_for_write=True)
        if not self._may_evict() or self._has_candidates():
            self._set_admission_check(True)
            return True
        while self.allocated.measure() > allowed_bytes:
            if not self.lazy_free.free_now():
                return False
        return True

    def is_overrun(self) -> bool:
        """Return whether background work must stop allocating, because no eviction will make room for it."""
        limit_bytes, allocated = self._config.maxmemory, self.allocated
        if not limit_bytes or (allocated.is_current and allocated.latest() <= limit_bytes):
            return False
        if self._may_measure():
            self.check_limit()
        if self._over_bytes <= limit_bytes // OVERRUN_SHARE:
            return False
        return self.hold.raised_limit_bytes > 0 or not (self._applies() and self._has_candidates())

    # Evicting

    def _has_candidates(self) -> bool:
        return self._candidates is not None and not self.hold.is_active() and self._candidates.has_any()

    def evict_if_needed(self) -> None:
        """If memory may be over the limit, evict for up to one step per write of this iteration."""
        writes, self._dirty = self._keyspace.dirty - self._dirty, self._keyspace.dirty
        allocated, self._oversized_request = self.allocated, ()
        if self._excess_bytes <= 0:
            estimate_bytes = allocated.latest()
            if not allocated.is_current:
                written_bytes = max(0, self.stats.net_input_bytes - self._input_bytes)
                estimate_bytes += GROWTH_PER_INPUT_BYTE * written_bytes - self._excluded_bytes
            if estimate_bytes <= self._config.maxmemory and not self._is_checking:
                return
        if self._may_measure():
            self.client_eviction.check_limit()  # clients over their limit are evicted before any key
            self._measure()
        self._set_admission_check(
            self._excess_bytes > 0 and self._may_evict() and not self._free_memory(self._step_ns(max(1, writes)))
        )

    def step(self, duration_ns: int) -> bool:
        """Evict for up to `duration_ns` between iterations. Return whether there is more to evict."""
        if self._excess_bytes <= 0 or not self._policy.evicts or not self._may_evict():
            return False
        self._measure()
        self._free_memory(duration_ns)
        return self._excess_bytes > 0 and self._has_candidates()

    def _step_ns(self, steps: int = 1) -> int:
        tenacity = self._config.maxmemory_eviction_tenacity
        if tenacity >= UNLIMITED_TENACITY:
            return 1 << 62
        growth = steps * TENACITY_GROWTH ** max(0, tenacity - LINEAR_TENACITY)
        growth *= URGENT_FACTOR if self.is_behind else 1
        return min(STEP_MAX_NS, int(STEP_NS_PER_TENACITY * min(tenacity, LINEAR_TENACITY) * growth))

    @property
    def is_behind(self) -> bool:
        """Whether eviction has fallen behind the writes."""
        return self._candidates is not None and self._excess_bytes > URGENT_BYTES

    @property
    def is_exhausted(self) -> bool:
        """Whether memory is over the limit and no key can be evicted, so that writes get OOM."""
        return self._is_checking and self._excess_bytes > 0 and not (self._has_candidates() or self.hold.awaits_write())

    @property
    def raised_limit_bytes(self) -> int:
        """The limit that replaces `maxmemory` after a step that did not fit, or 0."""
        return self.hold.predict_raised_limit(self._config.maxmemory, self._over_bytes)

    def _free_memory(self, duration_ns: int) -> bool:
        """Free memory for up to `duration_ns`. Return whether enough was freed."""
        began_ns, has_time = HOST.monotonic_ns(), start_time_slice(duration_ns)
        lazy_free = self.lazy_free
        evicted = self.evicted_keys
        while self._excess_bytes > 0:
            if lazy_free.is_busy:
                lazy_free.step(has_time)
                self._measure()
            elif self._candidates is None or self.hold.is_active() or not self.evict(self._candidates, has_time):
                self.on_exhausted()
                break
            if not has_time():
                break
        if evicted != self.evicted_keys:
            self.latency.add("eviction-cycle", HOST.monotonic_ns() - began_ns)
            # During admission, a listener's writes would count as the command's. The dispatcher serves the keys then.
            if self._keyspace.ready and self.dispatcher.caller is None:
                self.blocking.serve_ready()
        return self._excess_bytes <= 0

    def evict(self, keys: Iterable[tuple[Database, bytes]], has_time: Callable[[], bool]) -> bool:
        """Evict until enough is freed, time is up or a value awaits lazy freeing. Return False if keys run out."""
        keyspace, journal, used_bytes = self._keyspace, self.context.journal, self.allocated.latest
        name, counted = (b"UNLINK", 1) if self._config.lazyfree_lazy_eviction else (b"DEL", 0)
        # Allocations by observers, such as invalidation messages, would distort the measurement.
        is_measured = self.allocated.is_current and not keyspace.observers
        for database, key in keys:
            before_bytes = used_bytes() if is_measured else key_bytes(database, key, SAMPLES)
            database.reclaim(key, counted, b"evicted")
            database.release_empty_slot(key)
            self._excess_bytes -= before_bytes - (used_bytes() if is_measured else 0)
            keyspace.dirty -= 1  # the deletion is propagated separately from the current command
            if journal.active:
                journal.append(database.index, [name, key])
            self.evicted_keys += 1
            if not is_measured and self.free_derived_state(database, key) and self._may_measure():
                self._measure()  # The estimate covers only the key.
            if self._excess_bytes <= 0 or self.lazy_free.is_busy or not has_time():
                return True
        return False

    # The admission check

    def _set_admission_check(self, is_enabled: bool) -> None:
        if is_enabled is not self._is_checking:
            self._is_checking = is_enabled
            self.context.admission.toggle(Admission.MAXMEMORY, CHECK_DENYOOM, self._check_admission, on=is_enabled)

    def check_request_size(self, command: Command, args: list[bytes]) -> CommandError | None:
        """Return OOM for a write that is larger than the limit. Receiving one enables the admission check."""
        if not self._is_checking or not command.check_mask & CHECK_DENYOOM:
            return None
        if sum(map(len, args)) < self._config.maxmemory:
            return None
        self._oversized_request = args
        self._excess_bytes = self._next_measurement_ns = 0
        return OOM

    def _check_admission(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        """Try to free memory for a command that may allocate memory, and return OOM if that is impossible."""
        if client.flags & CLIENT_TRUSTED or not self._applies():
            return None
        if client.script is not None and client.script.allows_oom:
            return None
        if self.check_request_size(command, args) is not None:
            return OOM
        self._review_hold(is_for_write=True)
        if self._may_measure():
            self._measure()
        if self._excess_bytes <= 0 or (self._may_evict() and self._free_memory(self._step_ns())):
            return None
        if self._has_candidates():
            return None
        # A command must not fail because of data that has already been deleted.
        while self._excess_bytes > 0 and (
            self.lazy_free.free_now() or self._deletion_marker() != self._measured_marker
        ):
            self._measure()
        return OOM if self._excess_bytes > 0 else None

    def _deletion_marker(self) -> tuple[int, bool]:
        """Return a value that changes when a command deletes data, and when the last of it has been freed."""
        return self._keyspace.dirty, self.lazy_free.is_busy

    # Statistics

    def stats_fields(self) -> dict[str, object]:
        since_ms = self._exceeded_since_ms
        exceeded_ms = self.context.clock.monotonic_ms - since_ms if since_ms else 0
        return {
            "evicted_keys": self.evicted_keys,
            "total_eviction_exceeded_time": self._exceeded_ms + exceeded_ms,
            "current_eviction_exceeded_time": exceeded_ms,
        }

    def reset_stats(self) -> None:
        self.evicted_keys = self._exceeded_ms = 0
