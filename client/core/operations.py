"""The client's operations, written once as generators of effects for all drivers.

An operation encodes requests, groups them by node and passes the replies to the router. It retries until every
request has finished or has run out of time or attempts.
"""

from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, Final

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot

from ..protocol.catalog import CHANGE_EXTRA_MS, lacks_catalog, may_edit_catalog
from ..protocol.command_table import (
    COMMAND_TABLE,
    FAST_PATH_COMMANDS,
    Combine,
    CommandSpec,
    Keys,
    Target,
    all_keys,
    block_ms,
    find_spec,
    first_key,
    table_from_info,
)
from ..protocol.error_texts import UNKNOWN_COMMAND
from ..protocol.errors import (
    ClientError,
    ClusterUnreachableError,
    ConnectionLostError,
    CrossSlotError,
    NotRoutableError,
    PoolExhaustedError,
    ProtocolViolationError,
    ResponseError,
    TransportError,
)
from ..protocol.multi_slot import combine_replies, split_by_slot
from ..protocol.resp import encode_command, to_args
from ..transport.process_local import ProcessLocal
from ..transport.socket_stream import Address
from .effects import Batch, Confirm, Effect, Exchange, Retain, Sleep
from .multi import ScriptRequest
from .ordering import select_ready, select_retries
from .plans import Command, Converter, Plan, is_wait, pin_dependent_reads
from .ring import CHANNELS_KEY, RING_COMMAND_TABLE, find_sort_patterns, is_ambiguous
from .routing import ALL_NODES, ASKING, ERROR_RULES, REPLICAS, Deployment, Next, Nodes, Request, Router
from .sentinel import SentinelRouter
from .slot_map import Shard, as_text, parse_fields, parse_slots
from .streams import TailReadRequest, is_tail_read

type Operation[T] = Generator[Effect, None, T]
Ask = Callable[[bytes], Operation[Any]]
"""Sends an encoded command that changes nothing, and returns its reply or ClientError."""

# A pipeline is sent in rounds of at most this many requests, so that each round fits in the request timeout.
ROUND_REQUESTS_MAX: Final = 10_000
# Short, because any other node can supply the slot map.
REFRESH_TIMEOUT_MS: Final = 1000.0
# No further node is tried after this long, because the request that needs the slot map has its own deadline.
REFRESH_TOTAL_MS: Final = 3000.0
_UNKNOWN_SPEC = CommandSpec(is_exclusive=True)
LEARNED_COMMANDS_MAX: Final = 1024

CROSS_SLOT: Final = "CROSSSLOT Keys in request don't hash to the same slot"
CLUSTER_SLOTS: Final = encode_command([b"CLUSTER", b"SLOTS"])


class Operations:
    """The operations of one client. `clock_ms` is the driver's monotonic clock."""

    def __init__(self, router: Router, clock_ms: Callable[[], float]) -> None:
        self.router = router
        self.clock_ms = clock_ms
        self.inherited_primaries = ProcessLocal[set[Address]](set, lambda _: {*router.slots.primaries()})
        """In a forked child, the primaries that the recipes have yet to probe. The parent's slot map may be old."""
        self._learned: dict[bytes, CommandSpec] = {}
        self._can_use_multi = False
        self._busy_nodes: list[Address] = []
        """The nodes that were busy with a script when no node supplied the slot map."""

    def invalidate(self, commands: Iterable[Command]) -> None:
        """Drop cached replies for the keys of commands that have run. Does nothing without a cache."""

    def close_connections(self) -> Operation[None]:
        """Close the cache's invalidation connections. Does nothing without a cache."""
        yield from ()

    # Topology

    def connect(self) -> Operation[None]:
        """Fetch the slot map, in one pass over the nodes unless there is a retry policy.

        Raises:
            ClusterUnreachableError: If no node answers.
            ResponseError: If the last node rejects the request.
            NotRoutableError: If a cluster is asked for a database other than 0.
            PoolExhaustedError: If all connections to the last node are in use.
        """
        retry = self.router.retry
        deadline_ms = self.clock_ms() + self.router.options.retry_timeout_ms
        failures = 0
        while True:
            error = yield from self._refresh()
            if error is None:
                return
            if isinstance(error, ResponseError | NotRoutableError | PoolExhaustedError):
                raise error
            failures += 1
            if retry is None or not retry.can_retry(error, failures):
                break
            pause_ms = retry.backoff_ms(failures)
            if self.clock_ms() + pause_ms >= deadline_ms:
                break
            yield Sleep(pause_ms)
        raise ClusterUnreachableError(f"could not fetch the slot map from any node. Last error: {error}") from error

    def connect_unless_busy(self) -> Operation[None]:
        """Like `connect`, but leave the slot map for later if the nodes are busy, so that the caller can end that."""
        try:
            yield from self.connect()
        except ResponseError as error:
            if not error.is_busy:
                raise

    def refresh_if_due(self, before: Request | None = None) -> Operation[None]:
        """Fetch the slot map if it is stale. `before` is a request that is waiting to be routed."""
        now_ms = self.clock_ms()
        if before is not None:
            self.router.prefer_node_of(before, now_ms)
        if self.router.refresh_due(now_ms):
            yield from self._refresh()

    def refresh_nodes(self, *, is_urgent: bool = False) -> Operation[None]:
        """Fetch the slot map before a command for many nodes. No redirect would reveal that one is missing from it."""
        if not self.router.has_slot_map:
            yield from self.connect()
        elif self.router.deployment is not Deployment.STANDALONE:
            yield from self._refresh(is_urgent=is_urgent)

    def _refresh(self, *, is_urgent: bool = False) -> Operation[ClientError | None]:
        """Try nodes in turn until one returns a slot map. If none does, return a BUSY error or else the last error."""
        router = self.router
        if isinstance(router, SentinelRouter):
            return (yield from router.refresh(self._query))
        failure: ClientError | None = None
        busy: dict[Address, ClientError] = {}
        started_ms = self.clock_ms()
        for address in router.refresh_candidates(started_ms):
            if self.clock_ms() - started_ms > REFRESH_TOTAL_MS:
                break
            reply = yield from self._query(address, CLUSTER_SLOTS, is_urgent=is_urgent)
            if isinstance(reply, ResponseError) and reply.is_busy:
                busy[address] = reply
            if isinstance(reply, ResponseError) and (yield from self._is_standalone(address, reply)):
                router.adopt([(0, SLOT_COUNT - 1, Shard(address))], self.clock_ms(), Deployment.STANDALONE)
                yield Retain([address])
                return None
            if isinstance(reply, TransportError):
                router.on_refresh_unanswered(address, self.clock_ms())
            if isinstance(reply, ClientError):
                failure = reply
                continue
            if router.options.db:
                return NotRoutableError(
                    f"db={router.options.db} needs a standalone server or a gateway: connect to a gateway-port"
                )
            try:
                ranges = parse_slots(reply, address, router.options.address_remap)
            except ProtocolViolationError as error:
                failure = error
                continue
            if ranges or not router.slots.primaries():  # ignore the empty map of a node that was reset
                router.adopt(ranges, self.clock_ms())
                yield Retain(router.slots.nodes())
                return None
        self._busy_nodes = [*busy]
        return next(iter(busy.values()), failure)

    def _query(self, address: Address, payload: bytes, *, is_urgent: bool = False) -> Operation[Any]:
        """Send a command to one node, and return its reply or ClientError."""
        batch = Batch(address, payload, 1, min(REFRESH_TIMEOUT_MS, self.router.options.request_timeout_ms))
        if is_urgent:
            batch.is_urgent, batch.is_shareable = True, False
        yield Exchange([batch])
        return batch.replies[0] if batch.error is None else batch.error

    def _is_standalone(self, address: Address, rejection: ResponseError) -> Operation[bool]:
        """Return whether to treat a node that rejected CLUSTER SLOTS as a standalone server."""
        router = self.router
        if router.has_slot_map and not router.is_standalone:
            return False  # A client of a cluster must not move to a server that has taken a node's address.
        if rejection.code != "NOPERM" and UNKNOWN_COMMAND not in rejection.message:
            return rejection.is_cluster_disabled
        # Every user may send HELLO.
        reply = yield from self._query(address, encode_command([b"HELLO", b"%d" % router.options.protocol]))
        if isinstance(reply, ClientError):
            return False
        return parse_fields(reply).get("mode") == "standalone"

    # Planning

    @property
    def _table(self) -> dict[bytes, CommandSpec]:
        return RING_COMMAND_TABLE if self.router.is_ring else COMMAND_TABLE

    def plan(self, command: Command) -> Operation[Plan]:
        """Turn a command into requests, or raise NotRoutableError. A ring raises ClientError for unsuitable keys."""
        args, nodes = command.args, command.nodes
        spec = find_spec(args, self._table) or (yield from self._find_unlisted_spec(args, self.ask))
        if spec.target is Target.OWN_CONNECTION and not (nodes is not None and args[0].upper() == b"SCAN"):
            name = args[0].decode("utf-8", "replace").upper()
            raise NotRoutableError(
                f"{name} cannot run on a pooled connection: see pubsub() and pipeline(transaction=True)"
            )
        if spec.is_urgent and (plan := (yield from self._plan_urgent(command, spec))):
            return plan
        if isinstance(nodes, str) or (nodes is None and spec.target in (Target.PRIMARIES, Target.NODES)):
            yield from self.refresh_nodes()
        elif not self.router.has_slot_map:
            yield from self.connect()
        if spec.target is Target.NODES and nodes in (None, ALL_NODES) and (yield from self._is_for_catalog(args)):
            return self._plan_catalog_change(command)
        # A standalone server has one SCAN cursor, not one per node.
        if nodes is not None and not (self.router.is_standalone and args[0].upper() == b"SCAN"):
            return self._plan_on_nodes(command, spec, nodes)
        if self.router.is_standalone:
            # Its commands may combine any keys. Without a slot, retries keep all commands of a pipeline in order.
            return Plan(command, [self._single_request(args, spec, 0 if self._is_for_replica(spec) else None)])
        if spec.target is Target.SLOT:
            if self.router.is_ring:
                self._check_ring_command(spec, args)
                key = yield from _find_ring_key(spec, args, self.ask)
            else:
                key = first_key(spec, args)
                if key is None and spec.keys is Keys.ASK:
                    key = yield from _ask_first_key(args, self.ask)
                elif spec.keys is Keys.CHANNEL and len(args) > 1:
                    key = args[1]
            request = self._single_request(args, spec, None if key is None else key_slot(key))
            # If the lookup has failed, only a redirect finds the keys, and later commands must not overtake that.
            return Plan(command, [request], is_barrier=key is None and (spec is _UNKNOWN_SPEC or spec.keys is Keys.ASK))
        if spec.target is Target.SPLIT:
            return self._split(command, spec)
        return self._broadcast(command, spec)

    def _plan_urgent(self, command: Command, spec: CommandSpec) -> Operation[Plan | None]:
        """Plan a command that must reach busy nodes, which supply no slot map. Return None for the usual plan."""
        router, args, nodes = self.router, command.args, command.nodes
        is_kill = spec.combine is Combine.ANY
        if not router.has_slot_map:
            yield from self.connect_unless_busy()
        elif is_kill:
            yield from self.refresh_nodes(is_urgent=True)
        if not router.has_slot_map and (nodes is None or isinstance(nodes, str)):
            nodes = self._busy_nodes if is_kill or nodes else self._busy_nodes[:1]
        if not is_kill:
            return None if router.has_slot_map or not nodes else self._plan_on_nodes(command, spec, nodes)
        slots = router.slots.one_slot_of_each_shard() if nodes is None else []
        if nodes is None:  # Read-only scripts run where reads do.
            nodes = REPLICAS if router.uses_replicas else []
        requests = [self._request(args, spec, slot=slot) for slot in slots]
        requests += [self._request(args, spec, fixed=address) for address in router.addresses(nodes)]
        return Plan(command, requests, is_barrier=True, needs_one_success=True) if requests else None

    def _is_for_catalog(self, args: Sequence[bytes]) -> Operation[bool]:
        """Return whether a command for all nodes would be undone by a restart unless it goes to the catalog."""
        if self.router.deployment is not Deployment.CLUSTER or not may_edit_catalog(args):
            return False
        reply = yield from self.ask(encode_command([b"CATALOG", b"COVERS", *args]))
        if isinstance(reply, ResponseError):
            return not lacks_catalog(reply)  # CATALOG RUN repeats an error such as NOPERM in the command's place.
        if isinstance(reply, ClientError):
            raise reply
        return bool(reply == 1)

    def _plan_catalog_change(self, command: Command) -> Plan:
        def merge(replies: list[Any]) -> Any:
            results = {f"{host}:{port}": command.result(replies[0]) for host, port in self.router.slots.nodes()}
            return results if command.gather is None else command.gather(results)

        args = [b"CATALOG", b"RUN", *command.args]
        request = Request(encode_command(args), extra_ms=CHANGE_EXTRA_MS, is_exclusive=True, args=args)
        return Plan(command, [request], None if command.nodes is None else merge, is_barrier=True)

    def _check_ring_command(self, spec: CommandSpec, args: Sequence[bytes]) -> None:
        if is_ambiguous(spec, args) and len(self.router.seeds) > 1:
            raise NotRoutableError(
                f"{as_text(args[0]).upper()} has no key, and one server of a ring cannot answer for the others: pass "
                "target_nodes='all' or a node of get_nodes(), outside a transaction"
            )

    def _is_for_replica(self, spec: CommandSpec) -> bool:
        """Return whether a command for a standalone server is a read of keys that its replicas may serve."""
        uses_replicas = self.router.deployment is Deployment.SENTINEL and self.router.uses_replicas
        return uses_replicas and spec.replica and spec.target in (Target.SLOT, Target.SPLIT)

    def _plan_on_nodes(self, command: Command, spec: CommandSpec, nodes: Nodes) -> Plan:
        addresses = self.router.addresses(nodes)

        def merge(replies: list[Any]) -> Any:
            names = [f"{host}:{port}" for host, port in addresses]
            results = dict(zip(names, map(command.result, replies), strict=True))
            return results if command.gather is None else command.gather(results)

        requests = [self._request(command.args, spec, fixed=address) for address in addresses]
        return Plan(command, requests, merge, not is_wait(command))

    def _single_request(self, args: Sequence[bytes], spec: CommandSpec, slot: int | None) -> Request:
        if spec.runs_script:
            return ScriptRequest(args, slot, read_only=spec.repeatable)
        if spec.keys is Keys.STREAMS and is_tail_read(args) and (extra_ms := block_ms(spec, args)):
            return TailReadRequest(args, slot, extra_ms)
        return self._request(args, spec, slot=slot)

    def _request(
        self, args: Sequence[bytes], spec: CommandSpec, slot: int | None = None, fixed: Address | None = None
    ) -> Request:
        return Request(
            encode_command(args),
            slot=slot,
            fixed=fixed,
            replica=spec.replica,
            repeatable=spec.repeatable,
            extra_ms=block_ms(spec, args) if spec.block or spec.keys is Keys.STREAMS else 0.0,
            is_exclusive=spec.is_exclusive,
            is_urgent=spec.is_urgent,
            args=args,
        )

    def _split(self, command: Command, spec: CommandSpec) -> Plan:
        """Plan one request per slot, because a node rejects multi-key commands that span slots."""
        args = command.args
        parts, order = split_by_slot(args, spec.step)
        if len(parts) < 2 or (len(args) - 1) % spec.step:
            # Let the node report a wrong number of arguments.
            return Plan(command, [self._request(args, spec, slot=next(iter(parts), None))])
        requests = [self._request(part, spec, slot=slot) for slot, part in parts.items()]
        return Plan(command, requests, lambda replies: combine_replies(spec.combine, replies, order))

    def _broadcast(self, command: Command, spec: CommandSpec) -> Plan:
        args, router = command.args, self.router
        if spec.target is Target.NODES:
            requests = [self._request(args, spec, fixed=node) for node in router.slots.nodes()]
        else:
            # By slot, so that a retry after a failover goes to the shard's new primary.
            requests = [self._request(args, spec, slot=slot) for slot in router.slots.one_slot_of_each_shard()]
        if spec.combine is Combine.PICK:
            router.shuffle(requests)
        requests = requests or [self._request(args, spec)]
        return Plan(command, requests, lambda replies: combine_replies(spec.combine, replies, ()), not is_wait(command))

    def find_key(self, args: Sequence[bytes], ask: Ask) -> Operation[bytes | None]:
        """Return the key to route a transaction's command by, or None. It raises as `plan` does."""
        spec = find_spec(args, self._table) or (yield from self._find_unlisted_spec(args, ask))
        if spec.target in (Target.PRIMARIES, Target.NODES) and not _serves_transaction(args):
            slots = self.router.slots
            is_shared = self.router.deployment is Deployment.CLUSTER and may_edit_catalog(args)
            if is_shared or len(slots.nodes() if spec.target is Target.NODES else slots.primaries()) > 1:
                raise NotRoutableError(f"{as_text(args[0]).upper()} needs all servers, but a transaction runs on one")
        if self.router.is_ring:
            self._check_ring_command(spec, args)
            return (yield from _find_ring_key(spec, args, ask))
        return (yield from _ask_first_key(args, ask)) if spec.keys is Keys.ASK else first_key(spec, args)

    def _find_unlisted_spec(self, args: Sequence[bytes], ask: Ask) -> Operation[CommandSpec]:
        """Look up an unlisted command with COMMAND INFO. If that fails, a cluster gets it as a write without keys."""
        if (spec := find_spec(args, self._learned)) is not None:
            return spec
        name = args[0].upper()
        reply = yield from ask(encode_command([b"COMMAND", b"INFO", name]))
        if self.router.is_ring and not (isinstance(reply, list) and reply and reply[0]):
            # No redirect would correct a guess.
            raise reply if isinstance(reply, ClientError) else ResponseError(f"ERR {UNKNOWN_COMMAND} '{as_text(name)}'")
        table = table_from_info(name, reply[0]) if isinstance(reply, list) and reply else {}
        if len(self._learned) < LEARNED_COMMANDS_MAX:
            self._learned.update(table)
        return find_spec(args, table) or _UNKNOWN_SPEC

    def ask(self, payload: bytes) -> Operation[Any]:
        """Send a command that changes nothing to any primary, and return its reply or ClientError."""
        request = Request(payload, repeatable=True)
        yield from self.run([request])
        return request.reply

    # Fast path

    def start_fast_path(self, command: Command) -> Batch | None:
        """Return the batch for a simple single-key command, or None if it needs `execute`.

        The driver exchanges the batch itself, which avoids the cost of a generator. It calls `resume` unless the reply
        is a success.
        """
        args, router = command.args, self.router
        spec = FAST_PATH_COMMANDS.get(args[0])
        if spec is None or len(args) < 2 or command.nodes is not None:
            return None
        target = router.choose_first(key_slot(args[1]), spec.replica, self.clock_ms)
        return None if target is None else Batch(target, encode_command(args), 1, router.options.request_timeout_ms)

    def resume(self, command: Command, batch: Batch) -> Operation[Any]:
        """Continue a fast-path command whose first exchange failed, and return its result."""
        (request,) = yield from self._retry_fast_path([command], [batch.address], [batch])
        outcome = command.result(request.reply)
        if isinstance(outcome, ClientError):
            raise outcome
        return outcome

    def _route_simple_pipeline(self, commands: Sequence[Command]) -> list[Address] | None:
        """Return each command's primary, or None unless all of them can take the fast path."""
        if self.router.uses_replicas or not 0 < len(commands) <= ROUND_REQUESTS_MAX:
            return None
        choose, clock_ms, targets = self.router.choose_first, self.clock_ms, []
        primaries: dict[int, Address] = {}  # Another thread may update the slot map meanwhile.
        for command in commands:
            args = command.args
            if args[0] not in FAST_PATH_COMMANDS or len(args) < 2 or command.nodes is not None:
                return None
            slot = key_slot(args[1])
            if (target := choose(slot, False, clock_ms)) is None:
                return None
            targets.append(primaries.setdefault(slot, target))
        return None if self.router.is_standalone and len(set(targets)) > 1 else targets

    def _run_simple_pipeline(self, commands: Sequence[Command], targets: list[Address]) -> Operation[list[Any]]:
        payloads: dict[Address, list[bytes]] = defaultdict(list)
        for command, target in zip(commands, targets, strict=True):
            payloads[target].append(encode_command(command.args))
        limit_ms = self.router.options.request_timeout_ms
        batches = [Batch(target, b"".join(parts), len(parts), limit_ms) for target, parts in payloads.items()]
        yield Exchange(batches)
        if any(batch.error or not ERROR_RULES.keys().isdisjoint(map(type, batch.replies)) for batch in batches):
            replies = [request.reply for request in (yield from self._retry_fast_path(commands, targets, batches))]
        else:
            by_node = {batch.address: iter(batch.replies) for batch in batches}
            replies = [next(by_node[target]) for target in targets]
        return [command.result(reply) for command, reply in zip(commands, replies, strict=True)]

    def _retry_fast_path(
        self, commands: Sequence[Command], targets: list[Address], batches: list[Batch]
    ) -> Operation[list[Request]]:
        """Plan the requests that the fast path has done without, and continue them after their first exchange."""
        requests = []
        for command, target in zip(commands, targets, strict=True):
            requests += (yield from self.plan(command)).requests
            requests[-1].target = target
        groups = [[request for request in requests if request.target == batch.address] for batch in batches]
        yield from self._run_round(requests, (batches, groups))
        return requests

    # Execution

    def execute(self, command: Command) -> Operation[Any]:
        """Run a command and return its result, or raise ClientError."""
        plan = yield from self.plan(command)
        yield from self._run_lone_wait(plan.requests) if is_wait(command) else self.run(plan.requests)
        return plan.result()

    def _run_lone_wait(self, requests: list[Request]) -> Operation[None]:
        """Run a WAIT or WAITAOF that is about earlier calls, and not about the writes of its pipeline."""
        started_ms = self.clock_ms()
        yield from self.run(requests)
        for request in requests:
            assert request.target is not None
            request.reply = yield from confirm_shared(request.target, request.args, request.reply, since_ms=started_ms)

    def run_script(
        self, sha: bytes, source: bytes, arguments: Sequence[bytes], convert: Converter | None = None
    ) -> Operation[Any]:
        """Run a script, by its digest where the node has it, and return its result. Raises ClientError."""
        plan = yield from self.plan(Command([b"EVAL", source, *arguments], convert))
        (request,) = plan.requests
        assert isinstance(request, ScriptRequest)
        if self._can_use_multi:  # otherwise NOSCRIPT could not be verified
            request.use_digest(sha)
        try:
            yield from self.run(plan.requests)
        finally:
            self.invalidate([plan.command])
        self._can_use_multi = request.ran_in_multi
        return plan.result()

    def pipeline(self, commands: Sequence[Command]) -> Operation[list[Any]]:
        """Run the commands and return one result or ClientError for each, in order."""
        if (targets := self._route_simple_pipeline(commands)) is not None:
            return (yield from self._run_simple_pipeline(commands, targets))
        plans = []
        for command in commands:
            plans.append((yield from self.plan(command)))  # noqa: PERF401
        if self.router.uses_replicas:
            pin_dependent_reads(plans, is_standalone=self.router.is_standalone)
        stages: list[list[Request]] = [[]]
        has_written = False
        for plan in plans:
            if not has_written and is_wait(plan.command):
                yield from self.run(*stages)
                yield from self._run_lone_wait(plan.requests)
                stages = [[]]
                continue
            has_written = has_written or not all(request.repeatable for request in plan.requests)
            if plan.is_barrier:
                stages += [plan.requests, []]
            else:
                stages[-1] += plan.requests
        yield from self.run(*stages)
        return [plan.outcome() for plan in plans]

    def run(self, *stages: list[Request]) -> Operation[None]:
        """Set each request's `reply`, possibly to a ClientError. A stage starts when the previous one has finished."""
        first = next((stage[0] for stage in stages if stage), None)
        if self.router.has_slot_map:
            # An earlier operation may have found the slot map stale and ended without refreshing it.
            yield from self.refresh_if_due(first)
        elif first is None or not first.is_urgent:
            yield from self.connect()
        previous: list[Request] = []
        for stage in stages:
            for start in range(0, len(stage), ROUND_REQUESTS_MAX):
                requests = stage[start : start + ROUND_REQUESTS_MAX]
                if previous and any(request.is_lost_write for request in previous):
                    for request in requests:
                        request.reply = ConnectionLostError("not sent: the outcome of an earlier write is unknown")
                else:
                    yield from self._run_round(requests)
                    previous = requests

    def _run_round(
        self, requests: list[Request], begun: tuple[list[Batch], list[list[Request]]] | None = None
    ) -> Operation[None]:
        """Send and retry until all requests finish or time runs out. `begun` is a completed first exchange."""
        router, clock_ms = self.router, self.clock_ms
        now_ms = clock_ms()
        allowed_ms = router.options.retry_timeout_ms + sum([request.extra_ms for request in requests])
        deadline_ms = now_ms + allowed_ms
        if begun is None:
            self._route(requests, now_ms)
        ready = requests
        held: set[Request] = set()
        while True:
            if begun is None:
                batches, groups = self._group(ready)
                yield Exchange(batches)
            else:
                (batches, groups), begun = begun, None
            now_ms = clock_ms()
            pending, later = self._dispatch_replies(batches, groups, now_ms)
            yield from self._reconnect_stale_names()
            if len(requests) > 1 and (pending or held):
                pending = select_retries(requests, held.union(pending))
                delayed = set(later)
                later = [request for request in pending if request in delayed]
            if not pending:
                break
            pause_ms = router.pause_ms(min(later, key=lambda request: request.failures)) if later else 0.0
            if now_ms + pause_ms >= deadline_ms:
                break
            if later:
                yield Sleep(pause_ms)
            yield from self.refresh_if_due()
            now_ms = clock_ms()
            self._route(later, now_ms)
            ready = select_ready(pending)
            held = set(pending).difference(ready)
        for request in requests:
            if isinstance(request.reply, TransportError) and not request.executed:
                request.reply = explain_failure(request, request.reply)
            if request.losses and request.is_lost_write and not getattr(request.reply, "maybe_applied", False):
                message = f"an unanswered write could not be repeated: {request.reply}"
                request.reply = ConnectionLostError(message, maybe_applied=True)

    def _reconnect_stale_names(self) -> Operation[None]:
        router = self.router
        if router.stale_names:
            stale, router.stale_names = router.stale_names, set()
            yield Retain([node for node in router.slots.nodes() if node not in stale])

    def _route(self, requests: list[Request], now_ms: float) -> None:
        """Choose each request's node. A slot's primary is chosen once, as another thread may update the slot map."""
        router = self.router
        primaries: dict[int | None, Address] = {}
        for request in requests:
            target = router.choose(request, now_ms)
            if request.fixed is None and not (router.uses_replicas and request.replica):
                request.target = primaries.setdefault(request.slot, target)

    def _group(self, requests: list[Request]) -> tuple[list[Batch], list[list[Request]]]:
        """Return one batch per node and the requests in each batch, in order."""
        by_node: dict[Address, list[Request]] = {}
        for request in requests:
            target = request.target
            assert target is not None, "a request is routed before it is sent"
            group = by_node.get(target)
            if group is None:
                by_node[target] = [request]
            else:
                group.append(request)
        batches = []
        limit_ms = self.router.options.request_timeout_ms
        for target, group in by_node.items():
            payloads = []
            count = 0
            extra_ms = 0.0
            for request in group:
                if request.asking:
                    payloads.append(ASKING)
                    count += 1
                payloads.append(request.payload)
                count += request.count
                extra_ms += request.extra_ms
            payload = payloads[0] if len(payloads) == 1 else b"".join(payloads)
            batch = Batch(target, payload, count, limit_ms + extra_ms)
            if extra_ms or any(request.is_exclusive for request in group):
                batch.is_shareable = False
                batch.is_urgent = all(request.is_urgent for request in group)
            batches.append(batch)
        return batches, list(by_node.values())

    def _dispatch_replies(
        self, batches: list[Batch], groups: list[list[Request]], now_ms: float
    ) -> tuple[list[Request], list[Request]]:
        """Pass replies to their requests. Return the requests to retry, and those that must back off first."""
        router = self.router
        retries: list[Request] = []
        later: list[Request] = []
        for batch, group in zip(batches, groups, strict=True):
            replies = batch.replies
            index = 0
            for request in group:
                request.wire = batch.wire
                start = index + request.asking
                index = start + request.count
                if index <= len(replies):
                    next_step = request.receive(replies[start:index], router, now_ms)
                else:
                    assert batch.error is not None, "the driver must return all replies or an error"
                    next_step = request.fail(batch.error, router, now_ms)
                if next_step is not Next.DONE:
                    retries.append(request)
                    if next_step is Next.LATER:
                        later.append(request)
        return retries, later


def confirm_shared(address: Address, args: Sequence[bytes], reply: Any, *, since_ms: float) -> Operation[Any]:
    """Lower the reply of WAIT or WAITAOF to what the node's shared connections confirm, or return a ClientError."""
    # 1. SET runs on a shared connection. 2. WAIT runs on another, which has written nothing, and returns at once.
    if isinstance(reply, ClientError):
        return reply
    spec = COMMAND_TABLE[args[0].upper()]
    shared = Confirm(address, args, since_ms + block_ms(spec, args))
    yield shared
    error = next((each for each in shared.replies if isinstance(each, ClientError)), None)
    return error or combine_replies(spec.combine, [reply, *shared.replies], ())


def _serves_transaction(args: Sequence[bytes]) -> bool:
    """Return whether a command for all nodes concerns only its own connection or scripts when it is in MULTI."""
    name, *rest = map(bytes.upper, args[:2])
    return name in (b"PING", b"WAIT", b"WAITAOF") or (name == b"SCRIPT" and rest in ([b"LOAD"], [b"EXISTS"]))


def _ask_first_key(args: Sequence[bytes], ask: Ask) -> Operation[bytes | None]:
    reply = yield from ask(encode_command([b"COMMAND", b"GETKEYS", *args]))
    return to_args(reply)[0] if isinstance(reply, list) and reply else None


def _find_ring_key(spec: CommandSpec, args: Sequence[bytes], ask: Ask) -> Operation[bytes | None]:
    """Return the key to route by, after checking that the others are in its slot, as a cluster node would."""
    keys = [CHANNELS_KEY] if spec.keys is Keys.CHANNEL else all_keys(spec, args)
    if keys is None:
        reply = yield from ask(encode_command([b"COMMAND", b"GETKEYS", *args]))
        if isinstance(reply, ClientError):
            raise reply
        keys = [*to_args(reply), *find_sort_patterns(args)]
    if len(keys) > 1 and len({*map(key_slot, keys)}) > 1:
        raise CrossSlotError(CROSS_SLOT)
    return keys[0] if keys else None


def explain_failure(request: Request, error: TransportError) -> ClientError:
    """Return the error to report for a request that no node answered."""
    if request.fixed is not None or (error.maybe_applied and not request.repeatable):
        return error
    attempts = request.failures + 1
    unreachable = ClusterUnreachableError(f"no node responded in {attempts} attempts. Last error: {error}")
    unreachable.__cause__ = error
    return unreachable
