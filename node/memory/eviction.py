"""maxmemory: keys are evicted while the data takes more than that; what can't be helped so is refused.

Laws: the limit holds for what is counted (process/allocated.py), less what Redis leaves out, too: what replicas and
the AOF have yet to read, and a request that could never fit. After each round of commands, and before their replies,
the node looks whether it may be over, and evicts in bounded steps; so commands cost what they always do, and none
waits for more than one such step. Only where that isn't enough a gate closes, and each command that may need memory
evicts for itself first, or gets the error.

The compiled data plane's allocator tells how much a key has freed. Plain Python estimates that, by MEMORY USAGE's
rule; the next look corrects it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import perf_counter_ns
from typing import TYPE_CHECKING

from ..dispatch.command import GATE_DENYOOM, Command
from ..errors import OOM, CommandError
from ..keyspace.accesses import Accesses, Noted
from ..keyspace.sizes import key_bytes
from ..networking.client import GUARD_SCRIPT, GUARD_TRUSTED, Client
from ..process.allocated import buffer_bytes
from .eviction_pool import POLICIES, Candidates

if TYPE_CHECKING:
    from ..server import Server

_OOM_RANK = 20

STEP_NS_PER_TENACITY = 50_000
TENACITY_GROWTH = 1.15
"""A step takes 50 us for each point of maxmemory-eviction-tenacity up to 10, then 15 % more for each, and with 100 as
long as it has to (Redis: evictionTimeLimitUs)."""
LINEAR_TENACITY, ENDLESS_TENACITY = 10, 100
STEP_MAX_NS = 4_000_000

PRESSING_BYTES = 4 << 20
PRESSING_FACTOR = 3
"""With more than so much to be freed, a step takes so many times as long."""

LARGE_BYTES = 1 << 20
"""A command that is to make a value so large asks first."""

SLACK_SHARE = 2048
"""Eviction ends this part of the limit below it: some hundred writes later memory is looked at again."""

GROWTH_PER_INPUT_BYTE = 8
"""So much may small values take for each byte that clients send, at most, with the dicts that they need."""

LOOK_REST_FACTOR = 4
"""Between two looks passes so many times what a look takes."""

SAMPLES = 5
"""A collection's size is taken from so many of its elements."""


class Eviction:
    """`configure` follows redis.conf; the reactor calls `relieve` after its rounds, the reclaimer `step` in between."""

    def __init__(self, server: Server, counter_ns: Callable[[], int] = perf_counter_ns) -> None:
        self._server = server
        self._counter_ns = counter_ns
        self._policy = POLICIES["noeviction"]
        self._candidates: Candidates | None = None
        self.accesses: Accesses | None = None
        self._excess_bytes = 0
        """What is still to be freed, as of the last look."""
        self._left_out_bytes = 0
        self._next_look_ns = 0
        self._is_closed = False
        self._input_bytes = 0
        """What clients had sent by the last look."""
        self.evicted_keys = 0
        self._exceeded_since_ms = 0
        self._exceeded_ms = 0
        for name in ("maxmemory", "maxmemory-policy", "maxmemory-samples", "lfu-log-factor", "lfu-decay-time"):
            server.config.on_change(name, self.configure)
        server.after_loading.append(self.review)
        server.cron.append(self._mind_children)
        server.info.contribute("stats", self._info)
        server.info.on_reset.append(self._reset)
        self.configure()

    @contextmanager
    def unnoted(self) -> Iterator[None]:
        """`with unnoted():` what is done to keys counts as no use of them (CLIENT NO-TOUCH)."""
        if (accesses := self.accesses) is None:
            yield
            return
        before, accesses.notes_reads = accesses.notes_reads, False
        try:
            yield
        finally:
            accesses.notes_reads = before

    # -- configuration

    def configure(self) -> None:
        """configure(): maxmemory, its policy or that policy's parameters have changed."""
        server, config = self._server, self._server.config
        self._policy = POLICIES[config.maxmemory_policy]
        noted = self._policy.noted
        if noted is not None and (self.accesses is None or self.accesses.noted is not noted):
            self._note(noted)
        elif noted is None and self.accesses is not None and self.accesses.noted is not Noted.USED:
            self._note(None)
        if self.accesses is not None:
            self.accesses.log_factor, self.accesses.decay_minutes = config.lfu_log_factor, config.lfu_decay_time
        if self._policy.evicts:
            self._candidates = Candidates(server.keyspace, self._policy, self.accesses, config.maxmemory_samples)
        else:
            self._candidates = None
        hooks = server.reactor.before_send
        if (self.relieve in hooks) is not bool(config.maxmemory):
            if config.maxmemory:
                hooks.insert(0, self.relieve)
            else:
                hooks.remove(self.relieve)
        self.review()

    def _note(self, noted: Noted | None) -> None:
        """Have the keyspace note that of each key from now on."""
        server = self._server
        self.accesses = None if noted is None else Accesses(noted, server.clock, server.rng, server.started_ms)
        server.keyspace.note(self.accesses)

    def uses(self) -> Accesses:
        """uses() -> what is known of the keys' uses; for OBJECT. If nothing was noted so far, that begins now."""
        if self.accesses is None:
            self._note(Noted.USED)
        assert self.accesses is not None
        return self.accesses

    @property
    def shares_integers(self) -> bool:
        """Whether keys may be seen to share an object: not where one is to know the uses of each."""
        return not self._server.config.maxmemory or self._policy.noted is None

    def _mind_children(self) -> None:
        if self.accesses is not None:
            self.accesses.notes_reads = not self._server.persistence.shares_memory

    # -- how much is too much

    def not_counted_bytes(self) -> int:
        """not_counted_bytes() -> what is in use and no reason to evict (Redis: freeMemoryGetNotCountedMemory)."""
        server = self._server
        primary = server.replication.primary
        replicas_bytes = sum(buffer_bytes(each.out) for each in primary.links)
        if primary.backlog is not None:
            replicas_bytes += primary.backlog.behind_bytes
        return replicas_bytes + server.migrations.buffered_bytes

    def _passing_bytes(self) -> int:
        """What is about to go anyway: this round's replies, and requests that could never fit."""
        limit_bytes, passing_bytes = self._server.config.maxmemory, 0
        for client in self._server.clients.values():
            if (connection := client.connection) is None:
                continue
            if client.out and not connection.writing and client.replica is None:
                passing_bytes += buffer_bytes(client.out)
            if connection.parser.pending_bytes and connection.parser.expected_bytes >= limit_bytes:
                passing_bytes += connection.parser.held_max_bytes
        return passing_bytes

    def _look(self) -> None:
        """See how much is in use."""
        server, began_ns = self._server, self._counter_ns()
        limit_bytes = server.config.maxmemory
        self._input_bytes = server.stats.net_input_bytes
        server.reclaimer.defragmenter.release()
        over_bytes = server.allocated.look() - limit_bytes if limit_bytes else 0
        self._left_out_bytes = self.not_counted_bytes() + self._passing_bytes() if over_bytes > 0 else 0
        over_bytes -= self._left_out_bytes
        self._excess_bytes = over_bytes + limit_bytes // SLACK_SHARE if over_bytes > 0 else 0
        now_ms = server.clock.now_ms
        if over_bytes > 0:
            self._exceeded_since_ms = self._exceeded_since_ms or now_ms
        elif self._exceeded_since_ms:
            self._exceeded_ms += now_ms - self._exceeded_since_ms
            self._exceeded_since_ms = 0
        ended_ns = self._counter_ns()
        self._next_look_ns = ended_ns + LOOK_REST_FACTOR * (ended_ns - began_ns)

    def _may_look(self) -> bool:
        return self._counter_ns() >= self._next_look_ns

    def review(self) -> None:
        """review(): memory is looked at now, and the gate closes if it's short. Nothing is evicted."""
        self._look()
        self._set_gate(self._excess_bytes > 0 and self._applies())

    def _applies(self) -> bool:
        """Whether the limit holds now: not for replicas, who do as their primary does, nor in a pause."""
        server = self._server
        is_follower = server.is_replica and server.config.replica_ignore_maxmemory
        return not (server.loading or is_follower or server.blocking.pauses.active)

    def _may_evict(self) -> bool:
        """Whether keys may go now: not in the middle of a script or transaction."""
        return self._applies() and self._server.journal.held is None

    def came_large(self) -> None:
        """came_large(): much has come of a command, which may be whole and run next: it may need the gate closed."""
        limit_bytes = self._server.config.maxmemory
        if limit_bytes and self._server.allocated.latest() > limit_bytes:
            self.review()

    def admit(self, client: Client, size_bytes: int, more_bytes: int) -> None:
        """admit(client, size, more): a value is to grow to that size by so much, which its request doesn't show.

        CommandError (OOM) if it could never fit; or if it doesn't now, no key may go, and no script or EXEC runs.
        """
        limit_bytes = self._server.config.maxmemory
        if not limit_bytes or size_bytes < LARGE_BYTES or client.guard & GUARD_TRUSTED or not self._applies():
            return
        over_bytes = self._server.allocated.latest() + more_bytes - limit_bytes
        is_full = over_bytes > 0 and over_bytes > self.not_counted_bytes()
        if size_bytes >= limit_bytes or (is_full and self._may_evict() and not self._has_candidates()):
            raise CommandError(OOM.message, OOM.code)
        if is_full:
            self._set_gate(True)

    # -- making room

    def _has_candidates(self) -> bool:
        return self._candidates is not None and self._candidates.has_any()

    def relieve(self) -> None:
        """relieve(): after a round of commands. Evicts for one step at most."""
        allocated = self._server.allocated
        if self._excess_bytes <= 0:
            may_be_bytes = allocated.latest()
            if not allocated.is_current:
                written_bytes = max(0, self._server.stats.net_input_bytes - self._input_bytes)
                may_be_bytes += GROWTH_PER_INPUT_BYTE * written_bytes - self._left_out_bytes
            if may_be_bytes <= self._server.config.maxmemory and not self._is_closed:
                return
        if self._may_look():
            self._server.client_eviction.review()  # clients that are over their limit go before any key does
            self._look()
        self._set_gate(self._excess_bytes > 0 and self._may_evict() and not self._make_room(self._step_ns()))

    def step(self, duration_ns: int) -> bool:
        """step(duration_ns) -> whether there is more to evict. For the time between rounds."""
        if self._excess_bytes <= 0 or not self._policy.evicts or not self._may_evict():
            return False
        self._look()
        self._make_room(duration_ns)
        return self._excess_bytes > 0 and self._has_candidates()

    def _step_ns(self) -> int:
        tenacity = self._server.config.maxmemory_eviction_tenacity
        if tenacity >= ENDLESS_TENACITY:
            return 1 << 62
        growth = TENACITY_GROWTH ** max(0, tenacity - LINEAR_TENACITY)
        growth *= PRESSING_FACTOR if self.is_pressing else 1
        return min(STEP_MAX_NS, int(STEP_NS_PER_TENACITY * min(tenacity, LINEAR_TENACITY) * growth))

    @property
    def is_pressing(self) -> bool:
        """Whether eviction has fallen behind the writes."""
        return self._candidates is not None and self._excess_bytes > PRESSING_BYTES

    def _make_room(self, duration_ns: int) -> bool:
        """Free what is to be freed, for so long at most -> whether that is done."""
        ends_ns = self._counter_ns() + duration_ns
        lazy_free = self._server.reclaimer.lazy_free
        evicted = self.evicted_keys
        while self._excess_bytes > 0:
            if lazy_free.is_busy:
                lazy_free.step(lambda: self._counter_ns() < ends_ns)
                self._look()
            elif not self._evict():
                self._server.migrations.reject_imports()
                break
            if self._counter_ns() >= ends_ns:
                break
        if evicted != self.evicted_keys:
            self._server.observation.latency.add("eviction-cycle", self._counter_ns() - ends_ns + duration_ns)
            if self._server.keyspace.ready:
                self._server.blocking.serve_ready()
        return self._excess_bytes <= 0

    def _evict(self) -> bool:
        """Evict a key -> whether there was one."""
        found = self._candidates.next() if self._candidates is not None else None
        if found is None:
            return False
        database, key = found
        server = self._server
        is_lazy = server.config.lazyfree_lazy_eviction
        # What observers make of it, such as invalidations, would hide what the key frees.
        is_measured = server.allocated.is_current and not server.keyspace.observers
        before_bytes = server.allocated.latest() if is_measured else key_bytes(database, key, SAMPLES)
        database.drop(key, int(is_lazy), b"evicted")
        database.give_back(key)
        self._excess_bytes -= before_bytes - (server.allocated.latest() if is_measured else 0)
        server.keyspace.dirty -= 1  # it is propagated by itself
        server.journal.append(database.index, [b"UNLINK" if is_lazy else b"DEL", key])
        self.evicted_keys += 1
        return True

    # -- the gate

    def _set_gate(self, is_closed: bool) -> None:
        if is_closed is not self._is_closed:
            self._is_closed = is_closed
            if is_closed:
                self._server.dispatcher.close_gate("maxmemory", GATE_DENYOOM, _OOM_RANK, self._refusal)
            else:
                self._server.dispatcher.open_gate("maxmemory")

    def _refusal(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        """What a command that may need memory is told while it is short."""
        if client.guard & GUARD_TRUSTED or not self._applies():
            return None
        if client.guard & GUARD_SCRIPT and (script := self._server.scripting.running) and script.allows_oom:
            return None
        if sum(map(len, args)) >= self._server.config.maxmemory:
            self._excess_bytes = 0  # it is this request, which goes now
            return OOM
        if self._may_look():
            self._look()
        if self._excess_bytes <= 0 or (self._may_evict() and self._make_room(self._step_ns())):
            return None
        return None if self._has_candidates() else OOM

    # -- statistics

    def _info(self) -> dict[str, object]:
        since_ms = self._exceeded_since_ms
        exceeded_ms = self._server.clock.now_ms - since_ms if since_ms else 0
        return {
            "evicted_keys": self.evicted_keys,
            "total_eviction_exceeded_time": self._exceeded_ms + exceeded_ms,
            "current_eviction_exceeded_time": exceeded_ms,
        }

    def _reset(self) -> None:
        self.evicted_keys = self._exceeded_ms = 0
