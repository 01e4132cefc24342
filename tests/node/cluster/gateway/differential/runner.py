"""Play a scenario against the oracle and the gateway.

The oracle runs each step first, one command at a time. That attributes every reply to its command, and CLIENT LIST
shows whether the client is now blocked, in a transaction or gone. The gateway then gets the same bytes as concurrent
pipelines, and must produce the recorded replies. Only a command that the gateway must reject is withheld from the
oracle.
"""

import math
import re
import select
import time
from collections import Counter, deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import cycle, islice
from threading import Event

from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis.strategies import SearchStrategy
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.gossip.model.slots import pinned_slot_of

from . import differences
from .deployment import SLOTS, TIMEOUT_S, Cluster, Standalone, list_clients, wait_for
from .differences import Rejection, Session
from .grammar import CHANNELS, COMMANDS, CONSTANTS, TABLE
from .pushes import Pushes, is_monitor_line, is_push
from .scenarios import CLIENTS, PROTOCOL_ERRORS, Change, Pipeline, Scenario, Step, one_of_each, scenarios, seed_commands
from .wire import EOF, Frame, Wire, encode

RESET = [
    "FLUSHALL",
    "SCRIPT FLUSH",
    "FUNCTION LOAD REPLACE $library",
    "CONFIG SET notify-keyspace-events $empty requirepass $empty",
    "ACL SETUSER alice reset on >secret ~* &* +@all",
    "ACL SETUSER bob reset on >secret ~{a}* &a +@all -@admin",
    "AUTH admin admin",
]
SHRINKING_TIMEOUT_S = 2
SWEEP_COMMANDS = 20
BURST_FRAMES = 100
PACKETS_MAX = 200
OK, QUEUED = Frame("+", b"OK"), Frame("+", b"QUEUED")


class Diverged(Exception):
    """An allowed difference has left the servers in different states, which ends the scenario."""


@dataclass
class Request:
    line: str
    name: str = ""
    rejection: Rejection | None = None
    possible_failure: tuple[str, bytes] | None = None
    queued: list[Request] = field(default_factory=list)
    """For EXEC, the commands of the transaction."""
    is_watching: bool = False


@dataclass
class Client:
    """One client, with a connection to each server."""

    number: int
    oracle: Wire
    gateway: Wire
    oracle_id: bytes
    pushes: Pushes
    session: Session = field(default_factory=Session)
    info: dict[str, str] = field(default_factory=dict)
    """The oracle's CLIENT LIST entry."""
    request: Request = field(default_factory=lambda: Request(""))
    queued: list[Request] = field(default_factory=list)
    unsent: bytearray = field(default_factory=bytearray)
    expected: deque[tuple[Request, Frame]] = field(default_factory=deque)

    @property
    def is_blocked(self) -> bool:
        return "b" in self.info.get("flags", "")

    @property
    def is_ready(self) -> bool:
        return self.oracle.is_open and not self.is_blocked


def _split(line: str) -> list[bytes]:
    return [CONSTANTS.get(word, word.encode()) for word in line.split()]


def _read_data(admin: Connection) -> dict[tuple[int, bytes], object]:
    readers = {b"string": "GET", b"list": "LRANGE 0 -1", b"hash": "HGETALL", b"set": "SORT_RO ALPHA"}
    readers |= {b"zset": "ZRANGE 0 -1 WITHSCORES", b"stream": "XRANGE - +", b"array": "ARSCAN 0 1000000"}
    data: dict[tuple[int, bytes], object] = {}
    admin.call("HELLO", 3)  # Hashes become dicts, whose order is ignored.
    for database in range(3):
        admin.call("SELECT", database)
        cursor, keys = admin.call("SCAN", 0)
        while cursor != b"0":
            cursor, more = admin.call("SCAN", cursor)
            keys += more
        reads = []
        for key, kind in zip(keys, admin.pipeline(("TYPE", key) for key in keys), strict=True):
            name, *options = readers[kind].split()
            reads += [(name, key, *options), ("TTL", key), ("XINFO", "GROUPS", key)]
        replies = iter(admin.pipeline(reads))
        data |= {(database, key): (next(replies), next(replies) > 0, str(next(replies))) for key in keys}
    return data


class Run(ExitStack):
    """One execution of a scenario. `play` raises AssertionError at the first difference that is not allowed."""

    def __init__(
        self, scenario: Scenario, oracle: Standalone, subject: Standalone, counts: Counter[str], timeout_s: float
    ) -> None:
        super().__init__()
        self.scenario, self.oracle, self.subject = scenario, oracle, subject
        self.counts, self.timeout_s = counts, timeout_s
        self.ports = oracle.port(scenario.entry), subject.port(scenario.entry)
        self.clients: dict[int, Client] = {}
        self.client_ids: dict[bytes, bytes] = {}
        self.loaded_scripts: set[str] = set()
        self.step = Step([])
        self.pending_change: Change | None = None
        self.has_topology_changed = self.has_acl_changed = self.has_unanswered_wait = False

    def play(self) -> None:
        self.oracle_admin = self.enter_context(self.oracle.connect_admin(self.ports[0]))
        self.gateway_admin = self.enter_context(self.subject.connect_admin(self.ports[1]))
        self.operator = self.enter_context(ThreadPoolExecutor(1))
        wait_for(lambda: self.oracle.is_idle() and self.subject.is_idle(), "the previous scenario's clients are gone")
        self.subject.restore_slots()
        seeds = seed_commands() if self.scenario.is_seeded else []
        for line in (*RESET, f"SELECT {self.scenario.database}", *seeds):
            self.oracle_admin.call(*_split(line))
            self.gateway_admin.call(*_split(line))
        for number in range(CLIENTS):
            self._connect(number)
        for step in self.scenario.steps:
            self._play_step(step)
        # A surplus reply would be taken for the reply to this.
        self._play_step(Step([Pipeline(number, ["PING end"]) for number in self.clients]))
        expected, actual = _read_data(self.oracle_admin), _read_data(self.gateway_admin)
        for key in expected | actual:
            assert expected.get(key) == actual.get(key), f"{key}: expected {expected.get(key)}, got {actual.get(key)}"
        self.counts["examples with final data compared"] += 1

    def _connect(self, number: int) -> None:
        def connect(server: Standalone, port: int, admin: Connection) -> tuple[Wire, bytes]:
            wire = Wire(port, server.tls)
            self.callback(wire.close)
            found = wait_for(
                lambda: [c for c in list_clients(admin) if c["addr"] == wire.address],
                "CLIENT LIST shows the new client",
                self.timeout_s,
            )
            return wire, found[0]["id"].encode()

        oracle, oracle_id = connect(self.oracle, self.ports[0], self.oracle_admin)
        gateway, self.client_ids[oracle_id] = connect(self.subject, self.ports[1], self.gateway_admin)
        client = self.clients[number] = Client(number, oracle, gateway, oracle_id, Pushes(self.counts))
        if self.scenario.resp[number] == 3:
            self._record(client, "HELLO 3")
        if self.scenario.database:
            self._record(client, f"SELECT {self.scenario.database}")

    def _play_step(self, step: Step) -> None:
        for pipeline in step.pipelines:
            if not self.clients[pipeline.client].oracle.is_open:
                self._connect(pipeline.client)
        if any(client.unsent for client in self.clients.values()):
            self._replay()
        self.step, self.pending_change = step, step.change
        self._skip_ambiguous_change()
        # A transaction left open by an earlier step may involve the keys of another pipeline.
        sessions = [self.clients[pipeline.client].session for pipeline in step.pipelines]
        may_conflict = any(session.in_multi or session.watched_slots for session in sessions)
        for index, pipeline in enumerate(step.pipelines):
            if index and may_conflict:
                self._replay()
            self._record_pipeline(self.clients[pipeline.client], pipeline)
        for pipeline in step.pipelines:
            if pipeline.ending and self.clients[pipeline.client].oracle.is_open:
                self._disconnect(self.clients[pipeline.client], pipeline.ending)
        self._replay()

    def _skip_ambiguous_change(self, *, is_unblocking: bool = False) -> None:
        """Drop the step's topology change if restarting the blocked commands could change their replies."""
        blocked = [client for client in self.clients.values() if client.is_blocked]
        if not self.pending_change or not blocked:
            return
        keys, has_wrong_type = [], False
        for client in blocked:
            self.oracle_admin.call("SELECT", client.session.database)
            types = (b"none", {"x": b"stream", "z": b"zset"}.get(client.request.name.lstrip("b")[:1], b"list"))
            for key in {*re.findall(r"{\S+", client.request.line)}:
                keys.append(key)
                has_wrong_type |= self.oracle_admin.call("TYPE", key) not in types
        may_be_denied = self.has_acl_changed and any(client.info["user"] != "default" for client in blocked)
        if is_unblocking or may_be_denied or has_wrong_type or len(keys) > len({*keys}):
            self.counts["allowed: Blocked commands"] += 1
            self.pending_change = None

    # Recording what the oracle does

    def _record_pipeline(self, client: Client, pipeline: Pipeline) -> None:
        if pipeline.depth and client.is_ready and not client.session.in_multi:
            self._record_repeated(client, pipeline)
            return
        has_replied = True
        for line in pipeline.commands:
            if client.is_ready:
                has_replied = self._record(client, line, pipeline.inline)
        # Only a reply proves that the gateway has finished the pipeline.
        for line in ("PING", "CLIENT REPLY ON", "RESET"):
            if client.is_ready and not has_replied:
                has_replied = self._record(client, line)

    def _record_repeated(self, client: Client, pipeline: Pipeline) -> None:
        lines = [line.replace("$n", str(n)) for n, line in enumerate(islice(cycle(pipeline.commands), pipeline.depth))]
        client.request = Request(f"{pipeline.commands} repeated")
        for line in pipeline.commands:
            self._record_cached_keys(client, _split(line))
        data = b"".join(encode(_split(line)) for line in lines)
        total = len(client.expected) + len(lines)
        self._send(client, data, data)
        while len(client.expected) < total:
            self._poll_oracle(client)
        self.counts["commands"] += len(lines)
        self.counts[f"pipelines of depth {len(lines)}"] += 1

    def _record(self, client: Client, line: str, inline: bool = False) -> bool:
        """Run a command on the oracle and queue it for the gateway. Return whether it had a reply."""
        ids = {b"$id%d" % number: other.oracle_id for number, other in self.clients.items()}
        args = _split(line)
        request = self._describe(client, line, args)
        if re.match(r".*subscribe|hello|reset|quit|client|acl", request.name):
            self._wait_for_pushes()
        others = (other.unsent for other in self.clients.values() if other is not client)
        if request.name.startswith(("eval", "script")) and any(re.search(rb"EVAL|SCRIPT", each) for each in others):
            self._replay()  # Concurrent pipelines have their own keys, but share the script cache.
        self.has_acl_changed |= request.name == "acl|setuser"
        client.request = request
        self._record_cached_keys(client, args)
        sides = [ids.get(arg, arg) for arg in args], [self.client_ids[ids[arg]] if arg in ids else arg for arg in args]
        if request.rejection:
            sides[0][0] = request.rejection.substitute
            if not isinstance(self.subject, Cluster):
                sides, request.rejection = (sides[0], sides[0]), None
        for_oracle, for_gateway = (b" ".join(s) + b"\r\n" if inline and "$" not in line else encode(s) for s in sides)
        states = [(other, other.is_blocked, other.oracle.is_open) for other in self.clients.values()]
        count = len(client.expected)
        self._send(client, for_oracle, for_gateway)
        blocks_forever = re.match("b[lrz]|xread", request.name) and not {b"11", b"0.011"} & {*args}
        while client.is_blocked and not blocks_forever:
            self._poll_oracle(client)
        reply = client.expected[-1][1] if len(client.expected) > count else None
        if reply is None and request.name == "evalsha" and not self._is_loaded(line):
            self.counts["allowed: Script cache"] += 1
            raise Diverged  # CLIENT REPLY would hide a NOSCRIPT.
        for each in (request, *request.queued) if reply is None else ():
            if each.possible_failure:
                self.counts[f"allowed: {each.possible_failure[0]}"] += 1
                raise Diverged  # CLIENT REPLY would hide whether it failed.
        self.has_unanswered_wait |= reply is None and request.name.startswith("wait")
        self._update_session(client, args, reply)
        self.counts["commands"] += 1
        self.counts["error replies"] += reply is not None and reply.kind == "-"
        self.counts[f"command {request.name}"] += 1
        if not client.is_ready:
            # This must not run before a blocked command returns, and never after QUIT.
            trailer = encode([b"INCR", b"{a}trailer%d" % client.number])
            self._send(client, trailer, trailer)
            self.counts["blocked commands"] += client.is_blocked
        if any(state != [other.is_blocked, other.oracle.is_open] for other, *state in states):
            self._replay()
            self._wait_for_disconnects()
        return reply is not None

    def _is_loaded(self, line: str) -> bool:
        return any(f"$sha-{script}" in line for script in self.loaded_scripts)

    def _describe(self, client: Client, line: str, args: list[bytes]) -> Request:
        command, session = TABLE.find(args) if len(args) > 1 else TABLE.get(args[0]), client.session
        if command is None or not command.takes(len(args)):
            return Request(line)
        name = command.name
        request = Request(line, name, session.predict_rejection(command, args), session.possible_failure(name, args))
        if name == "exec":
            request.queued, request.is_watching = client.queued, bool(session.watched_slots)
        return request

    def _record_cached_keys(self, client: Client, args: list[bytes]) -> None:
        if "t" in client.info.get("flags", "") and "B" not in client.info["flags"]:
            target = next((c for c in self.clients.values() if c.oracle_id.decode() == client.info["redir"]), client)
            target.pushes.cached |= {(client.session.database, arg) for arg in args}

    def _update_session(self, client: Client, args: list[bytes], reply: Frame | None) -> None:
        session, request, info = client.session, client.request, client.info
        if not info:
            return
        command = TABLE.find(args)
        slots = session.slots(command, args) if command and request.name else set()
        was_in_multi = session.in_multi
        session.database, session.in_multi = int(info["db"]), "x" in info["flags"]
        if not session.in_multi:
            client.queued, session.queued_slots = [], set()
        elif reply == QUEUED or int(info["multi"]) > len(client.queued):
            client.queued.append(request)
            session.queued_slots |= slots
        if request.name == "get" and reply and reply.kind == "$" and info["redir"] == "0":
            client.pushes.read_databases.add(session.database)
        if request.name == "watch" and reply in (OK, None) and not session.in_multi:
            session.watched_slots |= slots
        has_unwatched = request.name == "reset" or (request.name == "unwatch" and reply in (OK, None))
        if not session.in_multi and (was_in_multi or has_unwatched):
            session.watched_slots.clear()

    def _send(self, client: Client, for_oracle: bytes, for_gateway: bytes) -> None:
        client.unsent += for_gateway
        client.oracle.packets.append(for_oracle)
        self._skip_ambiguous_change(is_unblocking=client.request.name == "client|unblock")
        self._poll_oracle(client)
        self._skip_ambiguous_change()

    def _poll_oracle(self, sender: Client) -> None:
        """Let the oracle process its input, and record its output to all clients."""
        is_busy = True
        while is_busy:
            sender.oracle.send_packet()
            # After this round trip, CLIENT LIST runs in a later event-loop iteration than the sender's command.
            self.oracle_admin.call("PING")
            infos = {info["id"].encode(): info for info in list_clients(self.oracle_admin)}
            is_busy = bool(sender.oracle.packets)
            for client in self.clients.values():
                was_blocked, client.info = client.is_blocked, infos.get(client.oracle_id, {})
                frames = client.oracle.receive()
                # A burst of pushes may not have fitted into the socket.
                is_busy |= len(frames) > BURST_FRAMES or client.info.get("omem", "0") != "0"
                for frame in frames:
                    if is_push(frame):
                        is_stable = not (self.has_topology_changed or self.pending_change)
                        client.pushes.expect(frame, sender.session.database, is_stable)
                    elif not is_monitor_line(frame):
                        client.expected.append((client.request, frame))
                if client.is_ready:
                    is_busy |= was_blocked or bool(client.oracle.unparsed) or client.info.get("qbuf") != "0"

    def _disconnect(self, client: Client, ending: str) -> None:
        self.counts[f"ending: {ending}"] += 1
        self._wait_for_pushes()
        client.request = Request(ending)
        if ending in PROTOCOL_ERRORS and client.is_ready:
            self._send(client, PROTOCOL_ERRORS[ending], PROTOCOL_ERRORS[ending])
            self._replay()
        elif ending == "half-close":
            if re.search(rb"0\.011|BLOCK|AUTH", client.unsent):
                self._replay()  # Any server drops a client that half-closes while it is blocked.
            self._send(client, b"", b"")
            self._replay(half_closing=client)
        else:
            self._replay()
            last_bytes = {
                "truncated": encode([b"SET", b"{a}new", b"value"])[:-4],
                "unread": b"TYPE a\r\nTYPE b\r\n" * 99,
            }
            for wire in (client.oracle, client.gateway):
                if ending in last_bytes:
                    wire.packets.append(last_bytes[ending])
                    wire.send_packet()
                wire.close(reset=ending == "reset")
            while client.info:
                self._poll_oracle(client)
        self._wait_for_disconnects()

    # Replaying it on the gateway

    def _wait_for_pushes(self) -> None:
        """Interrupt the pipeline before a command that would race with a push in flight."""
        if any(client.pushes.owed() for client in self.clients.values()):
            self.counts["allowed: Pushes"] += 1
            self._replay()

    def _wait_for_disconnects(self) -> None:
        """Wait until the gateway has released the subscriptions and blocked commands of closed connections."""
        queries = [*map(_split, (f"PUBSUB NUMSUB {CHANNELS}", "PUBSUB NUMPAT", "PUBSUB SHARDNUMSUB a b {a}2"))]
        closed = {self.client_ids[c.oracle_id].decode() for c in self.clients.values() if not c.oracle.is_open}
        self._wait(lambda: closed.isdisjoint(c["id"] for c in list_clients(self.gateway_admin)), "clients")
        self._wait(lambda: self.oracle_admin.pipeline(queries) == self.gateway_admin.pipeline(queries), "subscriptions")
        self._wait(lambda: self.oracle.count_blocked() == self.subject.count_blocked(), "blocked commands")

    def _wait(self, condition: Callable[[], bool], what: str) -> None:
        wait_for(condition, f"both servers have the same {what}", self.timeout_s)

    def _start_change(self, change: Change) -> Future[None]:
        database, midway = self.scenario.database, Event()
        slot = pinned_slot_of(database) if database else SLOTS[change.slot]
        self.has_topology_changed = True
        kind = "failovers" if change.kind == "failover" else f"migrations ({change.kind})"
        self.counts[f"{kind} {'during' if self.step.pipelines else 'between'} pipelines"] += 1
        future = self.operator.submit(self.subject.change, change.kind, slot, midway.set)
        future.add_done_callback(lambda _: midway.set())
        midway.wait()
        return future

    def _replay(self, half_closing: Client | None = None) -> None:
        """Send all queued bytes to the gateway, and check its output until it has caught up with the oracle."""
        change = self._start_change(self.pending_change) if self.pending_change else None
        self.pending_change = None
        clients = self.clients.values()
        for client in clients:
            data, client.unsent = bytes(client.unsent), bytearray()
            # Spread the pipeline over the duration of a topology change.
            size = self.step.packet_bytes or len(data) // (30 if change else 1)
            size = max(size, len(data) // PACKETS_MAX + 1)
            client.gateway.packets += (data[start : start + size] for start in range(0, len(data), size))
        if half_closing:
            half_closing.gateway.packets.append(b"")
        deadline = time.monotonic() + self.timeout_s
        while waiting := [c for c in clients if c.gateway.packets or c.expected or c.pushes.owed()]:
            late = waiting[0]
            assert time.monotonic() < deadline, (
                f"Client {late.number} never got {late.expected[0] if late.expected else late.pushes.owed()}"
            )
            for client in clients:
                client.gateway.send_packet()
            if any(client.gateway.packets for client in clients):
                time.sleep(0.001 if change and not change.done() else 0.00005)
            else:
                select.select([client.gateway.sock for client in clients if client.gateway.is_open], [], [], 0.05)
            for client in clients:
                for frame in client.gateway.receive():
                    if is_push(frame):
                        client.pushes.check(frame, self.has_topology_changed)
                    elif not is_monitor_line(frame):
                        assert client.expected, f"Client {client.number} got a surplus {frame}"
                        self._check(*client.expected.popleft(), frame)
                        deadline = time.monotonic() + self.timeout_s
        if change:
            change.result()
            self._wait_for_disconnects()

    def _check(self, request: Request, expected: Frame, actual: Frame) -> None:
        name = request.name
        if request.rejection and expected != EOF:
            assert request.rejection.matches(actual), f"{request.line}: expected {request.rejection}, got {actual}"
            self.counts[f"allowed: {request.rejection.area}"] += 1
        elif differences.is_equivalent(name, expected, actual, self.client_ids):
            if name == "script|load" and actual.kind == "$":
                self.loaded_scripts.add(request.line.split("$")[1])
            elif name == "script|flush":
                self.loaded_scripts.clear()
        elif request.queued and expected.kind == actual.kind == "*" and expected.value and actual.value:
            for triple in zip(request.queued, expected.value, actual.value, strict=True):
                self._check(*triple)
        elif (differences.is_introspection(name) and expected.kind == actual.kind != "-") or (
            differences.depends_on_node_state(name) and actual != EOF
        ):
            self.counts["allowed: Introspection"] += 1
        else:
            area = self._explain_divergence(request, actual)
            assert area, f"{request.line}: expected {expected}, got {actual}"
            self.counts[f"allowed: {area}"] += 1
            if name not in ("script|exists", "script|show"):
                raise Diverged

    def _explain_divergence(self, request: Request, actual: Frame) -> str | None:
        error = actual.value if actual.kind == "-" else b""
        if request.possible_failure and re.search(request.possible_failure[1], error):
            return request.possible_failure[0]
        is_loaded = self.loaded_scripts.issuperset(re.findall(r"\$sha-(\w+)", request.line))
        if not is_loaded and (error.startswith(b"NOSCRIPT") or request.name == "script|exists"):
            return "Script cache"
        is_aborted = request.is_watching and actual in (Frame("*", None), Frame("_", b""))
        # Under CLIENT REPLY OFF, the disconnect that WAIT causes shows in place of a later reply.
        may_be_wait = request.name.startswith("wait") or self.has_unanswered_wait
        if self.has_topology_changed and (is_aborted or (may_be_wait and actual == EOF)):
            return "Topology changes"
        return None


class _OutOfTime(BaseException):
    """Stops Hypothesis, which would treat an Exception as a failure."""


def explore(
    oracle: Standalone,
    subject: Standalone,
    counts: Counter[str],
    *,
    random_seed: int,
    duration_s: float,
    examples: int = 100,
    timeout_s: float = TIMEOUT_S,
    strategy: SearchStrategy[Scenario] = scenarios,
) -> None:
    """Play generated scenarios until either limit is reached. Shrinking a failure may take longer."""
    deadline = time.monotonic() + duration_s

    @seed(random_seed)
    @settings(
        max_examples=examples,
        deadline=None,
        database=None,
        phases=[Phase.generate, Phase.shrink],
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    @given(strategy)
    def play(scenario: Scenario) -> None:
        nonlocal deadline, timeout_s
        if time.monotonic() > deadline:
            raise _OutOfTime
        counts["examples"] += 1
        try:
            with suppress(Diverged), Run(scenario, oracle, subject, counts, timeout_s) as run:
                run.play()
        except Exception as error:
            if deadline < math.inf:
                print(f"Shrinking {error!r} in {scenario}", flush=True)  # A race may not reproduce.
            deadline, timeout_s = math.inf, min(timeout_s, SHRINKING_TIMEOUT_S)
            raise

    with suppress(_OutOfTime):
        play()


def sweep(oracle: Standalone, subject: Standalone, counts: Counter[str], *, random_seed: int, examples: int) -> None:
    """Send every command, which random scenarios do only eventually. The first example has the simplest arguments."""
    names = [*COMMANDS]
    for start in range(0, len(names), SWEEP_COMMANDS):
        strategy = one_of_each(names[start : start + SWEEP_COMMANDS])
        limits = {"duration_s": TIMEOUT_S, "examples": examples}
        explore(oracle, subject, counts, random_seed=random_seed + start, strategy=strategy, **limits)
