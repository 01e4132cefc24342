"""The routing core: choose a node for each request, and decide how to handle redirects, errors and lost connections.

It is sans-IO, and takes time and randomness as arguments. `choose` picks the node. `on_reply` and `on_failure` return
whether the request is finished, or should be resent now or later.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from math import inf
from random import Random
from typing import Any, Final, Protocol

from pyredis_cluster.gossip.model.slots import key_slot

from ..protocol.errors import (
    AskError,
    ClientError,
    ClusterDownError,
    ConnectionLostError,
    LoadingError,
    MasterDownError,
    MovedError,
    ReadOnlyError,
    RedirectError,
    RequestTimeoutError,
    ResponseError,
    TransportError,
    TryAgainError,
)
from ..protocol.resp import encode_command
from ..transport.options import ClientOptions, ReadFrom, is_ip_address
from ..transport.socket_stream import Address, Wire
from .slot_map import Shard, SlotMap, SlotRange

ALL_NODES: Final = "all"
PRIMARIES: Final = "primaries"
REPLICAS: Final = "replicas"
Nodes = str | Sequence[Address]
"""Explicit targets for a command: a list of addresses, or one of the group names above."""

ASKING: Final = encode_command([b"ASKING"])
IMMEDIATE_REDIRECTS_MAX: Final = 5
REFRESH_CANDIDATES_MAX: Final = 16
REPLICAS_AGE_MAX_MS: Final = 10_000.0
"""How long a client that reads from replicas keeps a slot map. No redirect would reveal a new replica."""
NODES_BEFORE_NAMES: Final = 2
"""How many known nodes are asked for the slot map before the seeds that are host names."""
# How long an unresponsive node is avoided when others can serve a request.
SUSPECT_MS: Final = 1000.0


class Next(Enum):
    """What to do with a request: finish it, resend it now, or resend it after a backoff."""

    DONE = auto()
    NOW = auto()
    LATER = auto()


class Deployment(Enum):
    """What the client is connected to, and so where its slot map comes from."""

    CLUSTER = auto()  # CLUSTER SLOTS and redirects
    STANDALONE = auto()  # one server or gateway has all slots
    SENTINEL = auto()  # one primary has all slots, and Sentinels say which
    RING = auto()  # computed once by the client; the servers know nothing about slots


class RetryPolicy(Protocol):
    """The caller's limits on retries. The router consults it only about requests that are safe to resend."""

    def can_retry(self, error: ClientError, failures: int) -> bool:
        """Return whether to try again after `error`, which is failure number `failures`."""

    def backoff_ms(self, failures: int) -> float:
        """Return the delay before the next attempt."""


class Request:
    """A command or transaction and its routing state.

    Attributes:
        slot: The slot to route by. If None, any primary can serve it.
        fixed: The only node to send it to, without redirects or retries.
        extra_ms: How long a blocking command may wait on the node.
        is_exclusive: Whether it needs a connection of its own, even without `extra_ms`.
        is_urgent: Whether a node that is busy with a script accepts it.
        count: The number of replies to `payload`. `last_reply` picks the one that matters.
        args: The command, for ordering it within a pipeline.
        executed: Whether `reply` is the command's result, rather than a routing or transport error.
        losses: How often it was sent without being answered.
        failures: How often it had to back off.
        policy_failures: How many of those failures count against the `RetryPolicy`.
        wire: The connection on which it was last sent; see `Batch.wire`.
    """

    __slots__ = (
        "_keys",
        "args",
        "asking",
        "count",
        "executed",
        "extra_ms",
        "failures",
        "fixed",
        "is_exclusive",
        "is_urgent",
        "losses",
        "payload",
        "policy_failures",
        "redirects",
        "repeatable",
        "replica",
        "reply",
        "slot",
        "target",
        "tried",
        "wire",
    )

    def __init__(
        self,
        payload: bytes,
        *,
        slot: int | None = None,
        fixed: Address | None = None,
        replica: bool = False,
        repeatable: bool = False,
        extra_ms: float = 0.0,
        is_exclusive: bool = False,
        is_urgent: bool = False,
        count: int = 1,
        args: Sequence[bytes] = (),
    ) -> None:
        self.args = args
        self.payload = payload
        self.slot = slot
        self.fixed = fixed
        self.replica = replica
        self.repeatable = repeatable
        self.extra_ms = extra_ms
        self.is_exclusive = is_exclusive
        self.is_urgent = is_urgent
        self.count = count
        self.target: Address | None = None
        self.asking = False
        self.tried: set[Address] = set()
        self.failures = 0
        self.policy_failures = 0
        self.redirects = 0
        self.reply: Any = None
        self.executed = False
        self.losses = 0
        self.wire: Wire | None = None
        self._keys: frozenset[bytes] | None = None

    @property
    def keys(self) -> frozenset[bytes]:
        """A superset of the command's keys: the arguments that hash to its slot. Keyless commands share one key."""
        if self._keys is None:
            in_slot = (arg for arg in self.args[1:] if key_slot(arg) == self.slot)
            self._keys = frozenset([b""] if self.slot is None else in_slot)
        return self._keys

    @property
    def is_lost_write(self) -> bool:
        """Whether this is a write with an unknown outcome."""
        return self.losses > 0 and not self.repeatable and not self.executed

    def receive(self, replies: list[Any], router: Router, now_ms: float) -> Next:
        """Handle the `count` replies to one attempt."""
        return router.on_reply(self, replies[0] if self.count == 1 else last_reply(replies), now_ms)

    def fail(self, error: ClientError, router: Router, now_ms: float) -> Next:
        """Handle an attempt that was not answered."""
        if isinstance(error, TransportError) and error.maybe_applied:
            self.losses += 1
        return router.on_failure(self, error, now_ms)


def last_reply(replies: list[Any]) -> Any:
    """Return the last reply, unless an error precedes it: that error explains an EXECABORT."""
    return next((reply for reply in replies if isinstance(reply, ResponseError)), replies[-1])


# For each retryable error: when to retry, and whether the slot map is stale. LATER gives the node time to load,
# finish a migration or be replaced. All other errors go to the caller.
ERROR_RULES: Final[dict[type[ResponseError], tuple[Next, bool]]] = {
    MovedError: (Next.NOW, True),
    AskError: (Next.NOW, False),
    TryAgainError: (Next.LATER, False),
    ClusterDownError: (Next.LATER, True),
    LoadingError: (Next.LATER, False),
    MasterDownError: (Next.LATER, False),
    ReadOnlyError: (Next.LATER, True),
}

_RETRIED_ERRORS: Final[dict[Deployment, tuple[type[ResponseError], ...]]] = {
    Deployment.CLUSTER: tuple(ERROR_RULES),
    Deployment.SENTINEL: (LoadingError, MasterDownError, ReadOnlyError),
    # A gateway has done its own retries, and may have run a part of a split command.
    Deployment.STANDALONE: (LoadingError,),
    Deployment.RING: (LoadingError,),
}
_NODE_UNAVAILABLE_ERRORS: Final = (LoadingError, MasterDownError)
_LOGIN_ERROR_CODES: Final = ("NOAUTH", "WRONGPASS")
# These are a normal part of a slot migration, so a `RetryPolicy` does not apply to them.
_MIGRATION_ERRORS: Final = (RedirectError, TryAgainError)


class Router:
    """The slot map and node health, shared by all operations of one client.

    Attributes:
        deployment: The source of the slot map. It is CLUSTER until there is one.
        seeds: The startup nodes.
        stale_names: Nodes whose host name may lead to another server than their open connections do.
    """

    def __init__(
        self, seeds: Iterable[Address], options: ClientOptions, rng: Random, retry: RetryPolicy | None = None
    ) -> None:
        self.options = options
        self.retry = retry
        self.uses_replicas = options.read_from is not ReadFrom.PRIMARY
        self.deployment = Deployment.CLUSTER
        self.slots = SlotMap()
        self.has_slot_map = False
        self.seeds = tuple(seeds)
        self.stale_names: set[Address] = set()
        self._age_max_ms = inf
        self._unanswered_at_ms: dict[Address, float] = {}
        """When each node has left a request for the slot map unanswered, since the last one that succeeded."""
        self._rng = rng
        self._suspects: dict[Address, float] = {}
        self._last_readers: dict[Address, Address] = {}
        """For each primary, the node that got its shard's last round-robin read."""
        self._stale = False
        self._hint: Address | None = None
        self._default: Address | None = None
        self._refreshed_at_ms = float("-inf")
        self._futile_refreshes = 0
        """Consecutive refreshes that returned an unresponsive primary."""

    @property
    def is_standalone(self) -> bool:
        """Whether one server has all keys, so that a command may combine any."""
        return self.deployment in (Deployment.STANDALONE, Deployment.SENTINEL)

    @property
    def is_ring(self) -> bool:
        """Whether no server checks that it has the keys of a command."""
        return self.deployment is Deployment.RING

    def choose(self, request: Request, now_ms: float) -> Address:
        """Choose a request's node, store it in `request.target` and return it."""
        target = request.fixed
        if target is None:
            slot = request.slot
            shard = None if slot is None else self.slots.shards[slot]
            if shard is None:
                target = self._any_primary(request.tried, now_ms)
            elif request.replica and shard.replicas and self.uses_replicas:
                target = self._choose_reader(shard, request.tried, now_ms)
            else:
                target = shard.primary
        request.target = target
        return target

    def choose_first(self, slot: int, replica: bool, clock_ms: Callable[[], float]) -> Address | None:
        """Choose the node for a first attempt, without the cost of a request. Return None if the slot map is stale."""
        if self._age_max_ms != inf:
            self.expire_slot_map(clock_ms(), self._age_max_ms)
        shard = self.slots.shards[slot]
        if shard is None or (self._stale and not self.is_ring):
            return None
        if replica and self.uses_replicas and shard.replicas:
            return self._choose_reader(shard, set(), clock_ms())
        return shard.primary

    def _choose_reader(self, shard: Shard, tried: set[Address], now_ms: float) -> Address:
        """Choose a healthy node that `read_from` allows, in the client's availability zone if there is one."""
        options = self.options
        nodes = (shard.primary, *shard.replicas) if options.read_from is ReadFrom.ANY else shard.replicas
        healthy = self._healthy(nodes, tried, now_ms)
        if not healthy:
            return self._pick(nodes, tried, now_ms) if shard.primary in tried else shard.primary
        if zone := options.availability_zone:
            healthy = [node for node in healthy if shard.zones.get(node) == zone] or healthy
        if not options.is_round_robin:
            return self._rng.choice(healthy)
        last = self._last_readers.get(shard.primary)
        index = healthy.index(last) + 1 if last in healthy else 0
        reader = self._last_readers[shard.primary] = healthy[index % len(healthy)]
        return reader

    def _any_primary(self, tried: set[Address], now_ms: float) -> Address:
        """Return the default node. It is kept while healthy, so that keyless commands see each other's effects."""
        node = self._default
        if node in tried or not self.slots.is_primary(node) or self._suspects.get(node, now_ms) > now_ms:  # type: ignore[arg-type]
            node = self._default = self._pick(self.slots.primaries() or self.seeds, tried, now_ms)
        assert node is not None
        return node

    def set_default(self, node: Address) -> bool:
        """Make a primary the default node, and return whether `node` now is the default."""
        if self.slots.is_primary(node):
            self._default = node
        return node == self._default

    def default_node(self, now_ms: float) -> Address:
        """Return the node that receives keyless commands."""
        return self._any_primary(set(), now_ms)

    def addresses(self, group: Nodes) -> list[Address]:
        """Resolve a group name to addresses, or raise ValueError."""
        if not isinstance(group, str):
            return list(group)
        if group == ALL_NODES:
            return self.slots.nodes()
        primaries = self.slots.primaries()
        if group == PRIMARIES:
            return primaries
        if group == REPLICAS:
            return [node for node in self.slots.nodes() if node not in primaries]
        raise ValueError(f"unknown node group: {group!r}")

    def _healthy(self, nodes: Sequence[Address], tried: set[Address], now_ms: float) -> list[Address]:
        return [node for node in nodes if node not in tried and self._suspects.get(node, now_ms) <= now_ms]

    def _pick(self, nodes: Sequence[Address], tried: set[Address], now_ms: float) -> Address:
        """Pick a random node, preferring those that are neither tried nor suspect."""
        untried = [node for node in nodes if node not in tried]
        return self._rng.choice(self._healthy(nodes, tried, now_ms) or untried or nodes)

    def on_result(self, request: Request, reply: Any) -> Next:
        """Finish a request that may have run. A routing error in its reply only schedules a slot refresh."""
        request.reply = reply
        request.executed = True
        self._stale = self._stale or type(reply) in ERROR_RULES
        return Next.DONE

    def on_reply(self, request: Request, reply: Any, now_ms: float) -> Next:
        """Handle a reply. For NOW and LATER, `request.target` is the node to try next.

        A routing error counts as proof that the request did not run. Script output must go to `on_result` instead.
        """
        request.reply = reply
        rule = ERROR_RULES.get(type(reply))
        if type(reply) is ReadOnlyError and request.target:  # Hosted services fail over by moving a name.
            self._doubt_name(request.target)
        if rule is None or not isinstance(reply, _RETRIED_ERRORS[self.deployment]):
            if type(reply) is ResponseError and reply.code in _LOGIN_ERROR_CODES and request.target:
                self._doubt_owner(request.target, now_ms)
            request.executed = True
            return Next.DONE
        when, stale = rule
        answered_by = request.target
        assert answered_by is not None, "a reply to a request that was never sent"
        self._stale = self._stale or stale
        if request.fixed is not None:
            return Next.DONE
        if isinstance(reply, RedirectError):
            self._redirect(request, reply, answered_by)
            request.redirects += 1
            return when if request.redirects <= IMMEDIATE_REDIRECTS_MAX else self._later(request)
        request.asking = False
        if isinstance(reply, _NODE_UNAVAILABLE_ERRORS):
            self.suspect(answered_by, now_ms)
            return self._try_elsewhere(request, answered_by, now_ms)
        self.choose(request, now_ms)
        return self._later(request)

    def _redirect(self, request: Request, error: RedirectError, answered_by: Address) -> None:
        host = error.host if error.host not in ("", "?") else answered_by[0]
        target = (host, error.port)
        if self.options.address_remap is not None:
            target = self.options.address_remap(target)
        if target == answered_by:
            self._doubt_name(target)
        request.target = target
        request.asking = isinstance(error, AskError)
        if not request.asking:
            self.slots.move(error.slot, target)
            self._hint = target

    def _doubt_owner(self, address: Address, now_ms: float) -> None:
        """Check the slot map, because a server with another password may have taken over a failed node's address."""
        if self.deployment is Deployment.CLUSTER:
            self.on_unreachable(address, now_ms)

    def _doubt_name(self, address: Address) -> None:
        if not is_ip_address(address[0]):
            self.stale_names.add(address)

    def on_failure(self, request: Request, error: ClientError, now_ms: float) -> Next:
        """Handle a request that got no reply.

        Unless `retry_writes` is set, a write that may have run is never resent, and a read is resent at most once.
        """
        request.reply = error
        if isinstance(error, ResponseError):  # the node rejected the connection handshake
            return self.on_reply(request, error, now_ms)
        if not isinstance(error, (ConnectionLostError, RequestTimeoutError)):
            return Next.DONE
        assert request.target is not None
        self.on_unreachable(request.target, now_ms)
        if request.fixed is not None:
            return Next.DONE
        can_repeat = request.repeatable and request.losses <= 1
        if error.maybe_applied and not can_repeat and not self.options.retry_writes:
            return Next.DONE
        request.asking = False
        return self._try_elsewhere(request, request.target, now_ms)

    def on_unreachable(self, address: Address, now_ms: float) -> None:
        """Avoid a node for a while, and ask the others whether it has been replaced."""
        self.suspect(address, now_ms)
        self._stale = True

    def _try_elsewhere(self, request: Request, failed: Address, now_ms: float) -> Next:
        """Go to another node at once if there is one, unless a retry policy has to count the attempt."""
        request.tried.add(failed)
        if self.choose(request, now_ms) not in request.tried and self.retry is None:
            return Next.NOW
        return self._later(request)

    def _later(self, request: Request) -> Next:
        request.failures += 1
        request.asking = False
        request.tried.clear()
        if self.retry is None or isinstance(request.reply, _MIGRATION_ERRORS):
            can_retry = request.failures - request.policy_failures < self.options.attempts_max
        else:
            request.policy_failures += 1
            can_retry = self.retry.can_retry(request.reply, request.policy_failures)
        return Next.LATER if can_retry else Next.DONE

    def pause_ms(self, request: Request) -> float:
        """Return how long a request that must be resent LATER has to wait."""
        if self.retry is None or isinstance(request.reply, _MIGRATION_ERRORS):
            return self.backoff_ms(request.failures)
        return self.retry.backoff_ms(request.policy_failures)

    def backoff_ms(self, failures: int) -> float:
        """Return a capped exponential backoff, reduced by a random jitter of up to 50%."""
        return self._exponential_ms(failures, self.options.backoff_max_ms) * self._rng.uniform(0.5, 1.0)

    def _exponential_ms(self, attempts: int, longest_ms: float) -> float:
        """Double the base delay for each attempt after the first. The exponent is capped to avoid overflow."""
        return min(longest_ms, self.options.backoff_base_ms * 2.0 ** min(attempts - 1, 32))

    def expire_slot_map(self, now_ms: float, age_max_ms: float) -> None:
        """Mark the slot map as stale if it is older than `age_max_ms`."""
        self._stale = self._stale or now_ms - self._refreshed_at_ms > age_max_ms

    def prefer_node_of(self, request: Request, now_ms: float) -> None:
        """Send a periodic refresh to the node that a request needs anyway, so that no other node can delay it."""
        if self._hint is None and now_ms - self._refreshed_at_ms > self._age_max_ms:
            self._hint = self.choose(request, now_ms)

    def refresh_due(self, now_ms: float) -> bool:
        """Return whether the caller should refresh a stale slot map. Returns True at most once per interval."""
        self.expire_slot_map(now_ms, self._age_max_ms)
        if not self._stale or now_ms - self._refreshed_at_ms < self._refresh_interval_ms():
            return False
        self._refreshed_at_ms = now_ms
        return True

    def _refresh_interval_ms(self) -> float:
        """Return the minimum time between refreshes. It starts short during a failover, which may take milliseconds."""
        longest_ms = self.options.refresh_interval_ms
        return self._exponential_ms(self._futile_refreshes, longest_ms) if self._futile_refreshes else longest_ms

    def refresh_candidates(self, now_ms: float) -> list[Address]:
        """Return the nodes to ask for the slot map: the target of the last MOVED first, and suspects last."""
        if self.is_ring:
            return []
        nodes = self.slots.nodes()
        if self.is_standalone:  # Another seed may be a different server, with different data.
            return nodes
        self._rng.shuffle(nodes)
        nodes.sort(key=lambda node: (self._suspects.get(node, now_ms) > now_ms, node != self._hint))
        # A name may still work after every address has changed. But only a known node is surely of this cluster.
        names = [seed for seed in self.seeds if nodes and seed not in nodes and not is_ip_address(seed[0])]
        candidates = dict.fromkeys((*nodes[:NODES_BEFORE_NAMES], *names, *nodes, *self.seeds))
        # Silent nodes can use up a whole refresh, so the next one begins with the others.
        return sorted(candidates, key=lambda node: self._unanswered_at_ms.get(node, -inf))[:REFRESH_CANDIDATES_MAX]

    def on_refresh_unanswered(self, address: Address, now_ms: float) -> None:
        self.suspect(address, now_ms)
        self._unanswered_at_ms[address] = now_ms

    def adopt(self, ranges: list[SlotRange], now_ms: float, deployment: Deployment = Deployment.CLUSTER) -> None:
        """Replace the slot map."""
        self.deployment = deployment
        self.slots.adopt(ranges)
        self.has_slot_map = True
        self._stale = False
        self._hint = None
        self._refreshed_at_ms = now_ms
        self._suspects = {node: until for node, until in self._suspects.copy().items() if until > now_ms}
        self._last_readers, self._unanswered_at_ms = {}, {}
        if deployment is Deployment.CLUSTER and self.uses_replicas:
            self._age_max_ms = REPLICAS_AGE_MAX_MS * self._rng.uniform(0.5, 1.0)
        is_futile = any(primary in self._suspects for primary in self.slots.primaries())
        self._futile_refreshes = self._futile_refreshes + 1 if is_futile else 0

    def shuffle(self, requests: list[Request]) -> None:
        """Shuffle requests in place."""
        self._rng.shuffle(requests)

    def suspect(self, address: Address, now_ms: float) -> None:
        """Avoid a node for SUSPECT_MS."""
        self._suspects[address] = now_ms + SUSPECT_MS
