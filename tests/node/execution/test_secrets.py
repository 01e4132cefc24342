"""No password reaches MONITOR, the command logs or ACL LOG, however its command is mistyped or wrapped."""

import re
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha1
from typing import Any

import pytest
from pyredis_cluster.node.commands.table import discover, discover_dataless
from pyredis_cluster.node.execution.secrets import redact
from pyredis_cluster.node.protocol.errors import CommandError

TABLE, SENTINEL_TABLE = discover(), discover_dataless(is_sentinel=True, with_debug=False)
PASSWORD = b"hunter2"
REQUESTS = [
    "AUTH hunter2",
    "AUTH default hunter2",
    "HELLO 2 AUTH default hunter2 SETNAME me",
    "HELLO 2 SETNAME me AUTH default hunter2",
    "MIGRATE 127.0.0.1 1 k 0 9 COPY AUTH hunter2",
    "MIGRATE 127.0.0.1 1 k 0 9 AUTH2 me hunter2 KEYS a",
    "MIGRATE 127.0.0.1 1 k 0 9 KEYS a AUTH hunter2",
    "CONFIG SET hz 10 masterauth hunter2",
    "CONFIG GET requirepass hunter2",
    "ACL SETUSER me on >hunter2",
    "CATALOG SET masterauth hunter2",
    "CLUSTER GATEWAY UPSTREAM address me hunter2 digest id",
    "MODULE LOADEX name CONFIG name.password hunter2",
    "SENTINEL SET primary auth-pass hunter2",
    "SENTINEL CONFIG SET sentinel-pass hunter2",
]


def mistype(words: list[bytes]) -> Iterator[list[bytes]]:
    """Yield the request, and each variant with one word after the name misspelt, missing, doubled or moved."""
    yield words
    for at, word in enumerate(words[1:], 1):
        yield [*words[:at], word + b"x", *words[at + 1 :]]
        yield [*words[:at], *words[at + 1 :]]
        yield [*words[:at], word, *words[at:]]
        yield [*words[:at], *words[at + 1 :], word]


def wrap(words: list[bytes]) -> Iterator[list[bytes]]:
    yield words
    for wrapper in ("COMMAND GETKEYS", "COMMAND GETKEYSANDFLAGS", "ACL DRYRUN default"):
        yield [*wrapper.encode().split(), *words]


@pytest.mark.parametrize("request_", REQUESTS)
def test_mistyped_or_wrapped_request_is_redacted(request_: str) -> None:
    table = SENTINEL_TABLE if request_.startswith("SENTINEL") else TABLE
    shown = []
    for words in mistype(request_.encode().split()):
        if re.search(rb"(?i)setname hunter2|hz hunter2", b" ".join(words)):
            continue  # The password has become the valid argument of another option.
        for args in wrap(words):
            with suppress(CommandError):  # An unknown command is not recorded at all.
                shown.append(redact(table.resolve(args), args))
    assert len(shown) > 10
    assert [args for args in shown if PASSWORD in b"".join(args)] == []


def test_every_command_whose_syntax_has_a_password_is_known() -> None:
    commands = [
        each
        for each in (*TABLE.each(), *SENTINEL_TABLE.each())
        if re.search("password|credential", each.syntax.partition("->")[0])
    ]
    assert len(commands) >= 4
    for command in commands:
        assert PASSWORD not in redact(command, [*command.name.encode().split(b"|"), *[PASSWORD] * 9]), command.name


CALL = "redis.pcall('migrate', '127.0.0.1', 1, 'k', 0, 9, 'AUHT', {})"
STORED = CALL.format("ARGV[1]")
LIBRARY = "#!lua name=lib\nredis.register_function('f', function(_, ARGV) {} end)"


@pytest.mark.parametrize(
    "requests",
    [
        [("EVAL", CALL.format("'hunter2'"), 0)],
        [("EVAL", 'redis.pcall("AUTH", ARGV[1])', 0, PASSWORD)],
        [("EVAL", "redis.pcall(unpack(ARGV))", 0, "MIGRATE", "127.0.0.1", 1, "k", 0, 9, "AUHT", PASSWORD)],
        [("SCRIPT", "LOAD", CALL.format("'hunter2'"))],
        [("EVALSHA", sha1(STORED.encode()).hexdigest(), 0, PASSWORD), ("SCRIPT", "LOAD", STORED)] * 2,
        [("FUNCTION", "LOAD", LIBRARY.format(STORED)), ("FCALL", "f", 0, PASSWORD)],
        [("FUNCTION", "LOAD", "REPLACE", LIBRARY.format(CALL.format("'hunter2'")))],
        [("MULTI",), ("HELLO", 2, "AUHT", "default", PASSWORD), ("EXEC",)],
        [("LOGIN", PASSWORD, "default")],
        [("HELLO", 2, "AUTH", PASSWORD, "SETNAME")],
        [("ACL", "SETUSER", "default", "resetkeys"), ("MIGRATE", "127.0.0.1", 1, "", 0, 9, "KEYS", PASSWORD)],
    ],
)
def test_nothing_that_a_node_records_has_the_password(
    node: Any, monkeypatch: pytest.MonkeyPatch, requests: list[tuple[Any, ...]]
) -> None:
    node.server.table.rename(b"auth", b"login")
    node.ask("CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-entry-max-string-len", 1000)
    node.ask("CONFIG", "SET", "commandlog-request-larger-than", 0, "commandlog-reply-larger-than", 0)
    monitored: list[bytes] = []
    monkeypatch.setattr(type(node.client), "push", lambda client, line: monitored.append(line))
    node.ask("MONITOR", client=node.connect())
    for words in requests:
        node.ask(*words)
    logs = [node.ask("COMMANDLOG", "GET", -1, name) for name in ("slow", "large-request", "large-reply")]
    recorded = repr([monitored, logs, node.ask("ACL", "LOG")])
    assert "(redacted)" in recorded
    assert "hunter2" not in recorded


@pytest.mark.parametrize(
    "request_", ["SET auth value", "EVAL return 1 key hello", "CONFIG GET hz", "CLIENT SETNAME me"]
)
def test_other_requests_are_shown_in_full(node: Any, request_: str) -> None:
    args = request_.encode().split()
    assert node.server.observation.redact(node.server.table.resolve(args), args) == args
