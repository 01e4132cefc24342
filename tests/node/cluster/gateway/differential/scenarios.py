"""Scenarios: what several clients send, how they disconnect, and how the cluster changes meanwhile."""

import re
from dataclasses import dataclass
from itertools import chain

from hypothesis import strategies as st

from .deployment import ENTRIES, SLOTS
from .grammar import COMMANDS, SEEDS, TAGS, commands

CLIENTS = 3
PROTOCOL_ERRORS = {"bad length": b"*1\r\n$x\r\n", "bad type": b"*1\r\n:1\r\n", "bad quotes": b'GET "a\r\n'}
ENDINGS = ("close", "reset", "half-close", "truncated", "unread", *PROTOCOL_ERRORS)


@dataclass
class Pipeline:
    """Commands that a client sends without waiting. A disconnected client reconnects first."""

    client: int
    commands: list[str]
    depth: int = 0
    """If set, the commands repeat up to this many, with `$n` counting up."""
    inline: bool = False
    ending: str | None = None


@dataclass
class Change:
    """A migration of a slot to the other shard, or a manual failover of its shard."""

    kind: str
    slot: str


@dataclass
class Step:
    """Pipelines and a topology change that all run at the same time."""

    pipelines: list[Pipeline]
    change: Change | None = None
    packet_bytes: int | None = None


@dataclass
class Scenario:
    entry: str
    database: int
    resp: tuple[int, ...]
    is_seeded: bool
    steps: list[Step]


def seed_commands() -> list[str]:
    return [line.format(f"{{{tag}}}{kind}") for tag in "ab" for kind, lines in SEEDS.items() for line in lines]


def _names(pattern: str) -> list[str]:
    return [name for name in COMMANDS if re.fullmatch(pattern, name)]


def _rarely(strategy: st.SearchStrategy, one_in: int) -> st.SearchStrategy:
    return st.integers(1, one_in).flatmap(lambda n: strategy if n == one_in else st.none())


def _flatten(lists: list[list]) -> list:
    return [*chain.from_iterable(lists)]


KEYED = ["get", *(name for name, command in COMMANDS.items() if command.has_keys)]
COMMON = _names("get|set|incr|del|mget|mset|exists|rpush|lpop|eval|fcall|s?publish|dbsize|keys")
STATEFUL = _names(
    r"select|hello|auth|reset|quit|multi|exec|discard|(un)?watch|.*subscribe|flush.*|wait|evalsha|scan|config\|set"
    r"|client\|(reply|tracking|caching|kill|unblock|.etname)|acl\|(setuser|deluser|whoami)|(script|function)\|load"
)
REPEATABLE = (
    *("GET {%s}string", "RPUSH {%s}queue $n", "INCR {%s}string", "GETSET {%s}new $n", "LPOP {%s}queue", "ECHO %s$n"),
    *("MGET {%s}new {b}string", "MSET {%s}new $n {b}new $n", "HGET {%s}string x", "EVAL $tryagain 1 {%s}string"),
)

# Commands of one client, commands of a second client that affect the first, and what the first one does next.
WRITES = ["SET {%s}string 2", "DEL {%s}string {b}list", "EVAL $incr 1 {%s}string", "FLUSHALL", "GET {%s}string"]
READ = "GET {%s}string"
INTERPLAY = [
    (
        ["BLPOP {%s}new 0", "BLMOVE {%s}new {%s}list LEFT LEFT 0", "BZPOPMIN {%s}new 0"],
        ["RPUSH {%s}new 1 2", "ZADD {%s}new 1 x", "CLIENT UNBLOCK $id", "CLIENT UNBLOCK $id ERROR"],
        "EXISTS {%s}new",
    ),
    (
        ["XREAD BLOCK 0 STREAMS {%s}stream $", "XREAD BLOCK 0 STREAMS {%s}stream 6"],
        ["XADD {%s}stream 7-* x 1", "DEL {%s}stream", "CLIENT KILL ID $id"],
        "XLEN {%s}stream",
    ),
    (["WATCH {%s}string", "WATCH {%s}string {%s}new;MULTI"], WRITES, "MULTI;INCR {%s}string;EXEC"),
    (
        ["SUBSCRIBE a b", "PSUBSCRIBE *", "SSUBSCRIBE a;SSUBSCRIBE b"],
        ["PUBLISH %s 1;PUBLISH %s 2", "SPUBLISH %s 1;SPUBLISH %s 2", "PUBSUB NUMSUB a;PUBSUB SHARDCHANNELS"],
        "PING",
    ),
    (["CONFIG SET notify-keyspace-events KEAocSTIV;PSUBSCRIBE __*key*"], WRITES, "PING"),
    (
        [f"HELLO 3;CLIENT TRACKING ON{mode};{READ}" for mode in ("", " BCAST", " OPTIN;CLIENT CACHING YES")],
        WRITES,
        READ,
    ),
    (
        ["SUBSCRIBE __redis__:invalidate"],
        [f"CLIENT TRACKING ON REDIRECT $id{mode};{READ};INCR {{%s}}string" for mode in ("", " BCAST")],
        "PING",
    ),
    (
        [f"AUTH alice secret;{then}" for then in (READ, "MULTI;INCR {%s}string", "SUBSCRIBE a", "BLPOP {%s}new 0")],
        ["ACL DELUSER alice", "CLIENT KILL USER alice"]
        + [f"ACL SETUSER alice {rule}" for rule in ("-@write", "resetkeys ~{a}*", "resetchannels", "off", "resetpass")],
        "EXEC;MSET {a}string 3 {b}string 4;GET {a}string;GET {b}string",
    ),
    ([READ, "QUIT", "AUTH bob secret"], ["CONFIG SET requirepass secret"], f"GET {{b}}string;RESET;{READ};AUTH secret"),
    (["SCRIPT LOAD $incr", "EVAL $incr 1 {b}string"], ["PING", "SCRIPT FLUSH"], "EVALSHA $sha-incr 1 {%s}string"),
]

keyed_names = st.sampled_from(KEYED)
any_names = st.sampled_from([*KEYED, *COMMANDS, *COMMON * 10, *STATEFUL * 6])
entries = st.sampled_from(ENTRIES)
databases = st.sampled_from((0, 0, 1, 2))
versions = st.tuples(*[st.sampled_from((2, 3))] * CLIENTS)
clients = st.integers(0, CLIENTS - 1)
tags = st.sampled_from(TAGS)
packet_sizes = st.sampled_from((None, None, None, 1, 7, 100, 1460))
changes = st.builds(Change, st.sampled_from(("atomic", "classic", "failover")), st.sampled_from([*SLOTS]))


@st.composite
def _batches(draw: st.DrawFn, names: st.SearchStrategy[str]) -> list[str]:
    tag = draw(tags)
    before, after = draw(
        st.sampled_from(
            [([], [])] * 6
            + [(["MULTI"], ["EXEC"]), ([f"WATCH {{{tag}}}string", "MULTI"], ["EXEC"]), (["MULTI"], ["DISCARD"])]
            + [(["MULTI"], ["EXEC"]), (["CLIENT REPLY OFF"], ["CLIENT REPLY ON"]), (["CLIENT REPLY SKIP"], [])]
        )
    )
    command = commands(names, tag if before else None)
    return [*before, *draw(st.lists(command, min_size=1, max_size=4 if before else 20)), *after]


@st.composite
def _pipelines(draw: st.DrawFn, client: int, names: st.SearchStrategy[str]) -> Pipeline:
    depth = draw(_rarely(st.sampled_from((10, 10, 100, 100, 100, 600, 600, 2000, 10_000)), 6))
    if depth:
        lines = draw(st.lists(st.builds(str.__mod__, st.sampled_from(REPEATABLE), tags), min_size=1, max_size=5))
    else:
        lines = _flatten(draw(st.lists(_batches(names), min_size=1, max_size=3)))
    inline, ending = draw(st.integers(0, 7)) == 7, draw(_rarely(st.sampled_from(ENDINGS), 5))
    return Pipeline(client, lines, depth or 0, inline, ending)


@st.composite
def _single(draw: st.DrawFn) -> list[Step]:
    pipeline = draw(_pipelines(draw(clients), any_names))
    return [Step([pipeline], draw(_rarely(changes, 8)), draw(packet_sizes))]


@st.composite
def _concurrent(draw: st.DrawFn) -> list[Step]:
    """Generate simultaneous pipelines on disjoint keys, so that their interleaving cannot affect the replies."""
    pipelines = [draw(_pipelines(client, keyed_names)) for client in range(draw(st.integers(2, CLIENTS)))]
    for pipeline in pipelines:
        if pipeline.client and not pipeline.depth and draw(st.booleans()):
            pipeline.commands[:0] = seed_commands()
        prefix = "}" + "_" * pipeline.client
        pipeline.commands = [line.replace("}", prefix).replace("dbsize", "get") for line in pipeline.commands]
    return [Step(pipelines, draw(_rarely(changes, 3)), draw(packet_sizes))]


@st.composite
def _interplay(draw: st.DrawFn) -> list[Step]:
    first, tag = draw(clients), draw(st.sampled_from("ab"))
    openings, actions, closing = draw(st.sampled_from(INTERPLAY))

    def step(client: int, script: str) -> Step:
        lines = script.replace("%s", tag).replace("$id", f"$id{first}").split(";")
        return Step([Pipeline(client, lines)], draw(_rarely(changes, 12)))

    steps = [step(first, draw(st.sampled_from(openings)))]
    if change := draw(_rarely(changes, 3)):
        steps.append(Step([], change))
    for action in draw(st.lists(st.sampled_from(actions), min_size=1, max_size=3)):
        steps += [step((first + 1) % CLIENTS, action), step(first, closing)]
    return steps


@st.composite
def one_of_each(draw: st.DrawFn, names: list[str]) -> Scenario:
    """Generate a scenario that sends each named command, both alone and in a transaction.

    The client reconnects after a command that may change its state.
    """
    steps = []
    for name in names:
        command, line = COMMANDS[name], draw(commands(st.just(name)))
        is_stateful = name in (*STATEFUL, "monitor") or "blocking" in command.flags
        forms = draw(st.permutations([[line], ["MULTI", line, "EXEC"]]))
        steps += [Step([Pipeline(0, lines, ending="close" if is_stateful else None)]) for lines in forms]
    return Scenario(draw(entries), draw(databases), draw(versions), True, steps)


scenarios = st.builds(
    Scenario,
    entry=entries,
    database=databases,
    resp=versions,
    is_seeded=st.integers(0, 4).map(bool),
    steps=st.lists(st.one_of(_single(), _single(), _interplay(), _concurrent()), min_size=1, max_size=10).map(_flatten),
)
