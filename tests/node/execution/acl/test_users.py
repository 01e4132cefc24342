"""ACL enforcement on every execution path, in C and Python. Changes to a user apply immediately."""

import re
import socket
from hashlib import sha256
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import hiredis
import pytest
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.config.rewrite import rewrite
from pyredis_cluster.node.execution.client import Client
from pyredis_cluster.node.main import create_server
from pyredis_cluster.node.protocol.quoting import quote

from tests.support.processes import wait_until

pytestmark = pytest.mark.usefixtures("plane")

NO_KEY = "NOPERM No permissions to access a key"


def user(node: Any, *rules: str, name: str = "alice") -> Client:
    """Create a user with the given rules and return a client authenticated as that user."""
    assert node.ask("ACL", "SETUSER", name, "reset", "on", "nopass", *rules) == b"OK"
    client: Client = node.connect()
    assert node.ask("AUTH", name, "x", client=client) == b"OK"
    return client


def said(node: Any, client: Client, *words: str) -> str:
    """Run a command and return its error message or the repr of its reply."""
    reply = node.ask(*words, client=client)
    return str(reply) if isinstance(reply, hiredis.ReplyError) else repr(reply)


def test_auth_in_a_pipeline_applies_to_the_following_commands(node: Any) -> None:
    node.ask("ACL", "SETUSER", "alice", "on", "nopass", "+get", "~a")
    node.server.dispatcher.run(node.client, [[b"AUTH", b"alice", b"x"], [b"SET", b"a", b"1"], [b"GET", b"b"]])
    assert node.client.out.count(b"NOPERM") == 2
    node.client.out.clear()
    node.server.dispatcher.run(node.client, [[b"RESET"], [b"SET", b"a", b"1"]])
    assert bytes(node.client.out) == b"+RESET\r\n+OK\r\n"


def test_permit_matches_key_patterns_like_the_rules(node: Any) -> None:
    random = Random(3)
    for _ in range(60):
        pattern = "".join(random.choices("ab*?", k=random.randint(1, 5)))
        client = user(node, "+get", "+mget", f"~{pattern}")
        for _ in range(8):
            key = "".join(random.choices("ab", k=random.randint(0, 5))).encode()
            allowed = client.user.denial(node.server.table.get(b"get"), [b"get", key], 0) is None
            assert (node.run(b"GET", key, client=client) == b"$-1\r\n") == allowed, (pattern, key)
            assert (node.run(b"MGET", key, key, client=client)[:1] == b"*") == allowed, (pattern, key)


def test_user_is_restricted_to_its_databases(node: Any) -> None:
    client = user(node, "+@all", "~*", "db=1,2")
    denied = "NOPERM No permissions to access database"
    assert said(node, client, "GET", "a") == denied
    node.server.dispatcher.run(client, [[b"SELECT", b"1"], [b"SET", b"a", b"1"], [b"SELECT", b"0"], [b"GET", b"a"]])
    assert bytes(client.out).split(b"\r\n")[:3] == [b"+OK", b"+OK", b"-" + denied.encode()]
    assert said(node, client, "EVAL", "redis.call('select', 2) return redis.call('get', 'a')", "0") == "None"
    assert denied.removeprefix("NOPERM ") in said(node, client, "EVAL", "return redis.call('select', 0)", "0")


def test_exec_rechecks_permissions_of_queued_commands(node: Any) -> None:
    client = user(node, "+@all", "~*")
    node.ask("MULTI", client=client)
    node.ask("SET", "a", "1", client=client)
    node.ask("GET", "b", client=client)
    node.ask("ACL", "SETUSER", "alice", "resetkeys", "~b")
    refused, found = node.ask("EXEC", client=client)
    assert str(refused).endswith("for the following reason: no permission to touch the specified keys")
    assert found is None
    assert node.ask("GET", "a") is None
    assert b"failed_calls=1" not in node.ask("INFO", "commandstats")
    assert b"errorstat_NOPERM:count=1" in node.ask("INFO", "errorstats")


def test_script_has_its_callers_permissions_even_after_a_write(node: Any) -> None:
    client = user(node, "+@all", "~a*")
    assert said(node, client, "EVAL", "return 1", "1", "b") == NO_KEY
    refused = "ACL failure in script: No permissions to access a key"
    assert refused in said(node, client, "EVAL", "redis.call('set', 'a', 1) redis.call('set', 'b', 1)", "0")
    assert refused in said(node, client, "EVAL_RO", "redis.call('set', 'b', 1)", "0")
    assert said(node, client, "EVAL", "return redis.acl_check_cmd('get', 'b')", "0") == "None"
    assert node.ask("ACL", "LOG")[0][5] == b"lua"


def test_blocked_command_is_rechecked_when_it_resumes(node: Any) -> None:
    client = user(node, "+blpop", "~a")
    assert node.run(b"BLPOP", b"a", b"0", client=client) == b""
    node.ask("ACL", "SETUSER", "alice", "resetkeys")
    node.ask("RPUSH", "a", "x")
    assert bytes(client.out) == f"-{NO_KEY}\r\n".encode()
    assert node.ask("LLEN", "a") == 1


def test_sort_patterns_require_read_access_to_all_keys(node: Any) -> None:
    node.ask("RPUSH", "a", "2", "1")
    client = user(node, "+sort", "~a")
    assert said(node, client, "SORT", "a") == "[b'1', b'2']"
    assert said(node, client, "SORT", "a", "BY", "nosort", "GET", "#") == "[b'2', b'1']"
    for word in ("BY", "GET"):
        text = f"ERR {word} option of SORT denied due to insufficient ACL permissions."
        assert said(node, client, "SORT", "a", word, "w*") == text
    assert said(node, user(node, "+sort", "~a", "%R~*"), "SORT", "a", "BY", "w*") == "[b'1', b'2']"


def connected(node: Any, client: Client) -> list[str]:
    """Give the client a fake connection, and return the list that collects its close reasons."""
    reasons: list[str] = []
    client.connection = SimpleNamespace(  # type: ignore[assignment]
        close=reasons.append, parser=SimpleNamespace(), unsent_bytes=0, messages=(), push=lambda message: None
    )
    node.server.clients[client.id] = client
    return reasons


def test_client_is_disconnected_when_its_channel_or_user_is_removed(node: Any) -> None:
    client = user(node, "+@all", "&a", "&b*")
    ends = connected(node, client)
    node.run(b"SUBSCRIBE", b"a", client=client)
    node.run(b"PSUBSCRIBE", b"b*", client=client)
    node.ask("ACL", "SETUSER", "alice", "&c")
    assert not ends
    node.ask("ACL", "SETUSER", "alice", "resetchannels", "&a", "&b")
    assert ends == ["channel no longer allowed"]
    assert node.ask("ACL", "DELUSER", "alice", "nobody") == 1
    assert ends[1:] == ["user deleted"]
    assert said(node, client, "GET", "a") == "NOAUTH Authentication required."


def test_similar_denials_share_one_acl_log_entry(node: Any) -> None:
    node.ask("CONFIG", "SET", "acllog-max-len", 2)
    client = user(node, "+get", "~a")
    for words in (("GET", "b"), ("GET", "b"), ("SET", "a", "1"), ("GET", "b")):
        node.ask(*words, client=client)
    entries = [dict(zip(entry[::2], entry[1::2], strict=True)) for entry in node.ask("ACL", "LOG")]
    assert [(each[b"count"], each[b"reason"], each[b"object"]) for each in entries] == [
        (3, b"key", b"b"),
        (1, b"command", b"set"),
    ]
    assert b" cmd=get user=alice " in entries[0][b"client-info"]
    node.ask("CONFIG", "GET", "x", client=client)
    assert len(node.ask("ACL", "LOG")) == 2
    info = node.ask("INFO", "stats")
    assert b"acl_access_denied_cmd:2\r\nacl_access_denied_key:3\r\n" in info


def test_errors_do_not_reveal_passwords(node: Any, tmp_path: Path) -> None:
    assert "hunter2" not in node.error("ACL", "SETUSER", "alice", "<hunter2")
    assert "hunter2" not in node.error("ACL", "SETUSER", "alice", "#hunter2")
    path = tmp_path / "redis.conf"
    path.write_text('user alice on >hunter2 "\n')
    with pytest.raises(ConfigFileError) as caught:
        Config().load_args([str(path)])
    assert "hunter2" not in str(caught.value)
    path.write_text("user alice on #hunter2\n")
    config = Config()
    config.load_args([str(path)])
    with pytest.raises(ConfigFileError, match="Error loading ACL rule '\\(redacted\\)' for the user named 'alice'"):
        create_server(config)


def test_acl_load_logs_out_only_the_clients_of_removed_users(tmp_path: Path, make_node: Any) -> None:
    (tmp_path / "users.acl").write_text("user alice on nopass ~* +@all\nuser bob on nopass ~* +@all\n")
    node = make_node(aclfile="users.acl")
    alice, bob = node.connect(), node.connect()
    for client, name in ((alice, "alice"), (bob, "bob")):
        node.server.clients[client.id] = client
        node.ask("AUTH", name, "", client=client)
    (tmp_path / "users.acl").write_text("user alice on nopass ~* +get\n")
    node.server.dispatcher.run(alice, [[b"ACL", b"LOAD"], [b"SET", b"k", b"v"], [b"GET", b"k"]])
    assert [line.split()[0] for line in alice.out.splitlines()] == [b"+OK", b"-NOPERM", b"$-1"]
    assert (alice.user.name, alice.authenticated) == (b"alice", True)
    assert said(node, bob, "GET", "k").startswith(("NOAUTH", "NOPERM"))


def test_users_persist_in_the_acl_file_or_redis_conf(tmp_path: Path, make_node: Any) -> None:
    (tmp_path / "users.acl").write_text("user alice on nopass +@all\n")
    node = make_node(aclfile="users.acl")
    line = b"user alice on nopass sanitize-payload resetchannels +@all"
    assert node.ask("ACL", "LIST")[0] == line
    node.ask("ACL", "SETUSER", "bob")
    assert node.ask("ACL", "SAVE") == b"OK"
    assert node.ask("ACL", "LOAD") == b"OK"
    assert node.ask("ACL", "USERS") == [b"alice", b"bob", b"default"]
    (tmp_path / "users.acl").write_text("user alice on\nuser alice on >x\nuser carl +nope\nbob\n")
    text = node.error("ACL", "LOAD")
    assert "Duplicate user 'alice' found on line 2. " in text
    assert "users.acl:3: Error in applying operation '+nope': Unknown command or category name in ACL. " in text
    assert "users.acl:4 should start with user keyword" in text
    assert node.ask("ACL", "LIST")[0] == line

    path = tmp_path / "redis.conf"
    path.write_text("port 7000\nuser alice on >x ~a\nuser default on nopass ~* +@all\n")
    config = Config()
    config.load_args([str(path)])
    node.server = create_server(config)
    node.client = node.connect()
    node.ask("ACL", "DELUSER", "alice")
    assert node.ask("CONFIG", "REWRITE") == b"OK"
    assert path.read_text().splitlines()[:2] == [
        "port 7000",
        "user default on nopass sanitize-payload ~* resetchannels +@all",
    ]


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [("+@all -@admin", False), ("+@all -@dangerous (&* +publish)", False), ("+@all -@admin +slaveof", True)],
)
def test_only_a_user_that_may_reconfigure_replication_publishes_hellos(node: Any, rules: str, is_allowed: bool) -> None:
    channel, body = "__sentinel__:hello", "return redis.call('PUBLISH', '__sentinel__:hello', 'forged')"
    node.ask("FUNCTION", "LOAD", f"#!lua name=l\nredis.register_function('f', function() {body} end)")
    client, publish = user(node, "&*", *rules.split()), ("PUBLISH", channel, "forged")
    node.server.on_sentinel_hello = on_hello = Mock(return_value=True)
    for args in [("PUBLISH", "a", "b"), publish, ("MULTI",), publish, ("EXEC",), ("EVAL", body, 0), ("FCALL", "f", 0)]:
        node.ask(*args, client=client)
    assert on_hello.call_count == sum(b"forged" in args for args in node.propagated()) == 4 * is_allowed


@pytest.mark.parametrize(
    ("line", "is_open"),
    [("alice on >a", True), ("default on nopass +@all", True), ("default on >b", False), ("default off nopass", False)],
)
def test_acl_file_cannot_cancel_requirepass(make_node: Any, line: str, is_open: bool) -> None:
    Path("users.acl").write_text("user default on >secret +@all")
    node = make_node(aclfile="users.acl", requirepass="secret")
    node.ask("AUTH", "secret")
    Path("users.acl").write_text(f"user {line}")
    assert ("'requirepass' is set" in said(node, node.client, "ACL", "LOAD")) == line.startswith("default on nopass")
    for each in (node, make_node(aclfile="users.acl", requirepass="secret")):
        assert each.server.users.default.needs_password
        assert each.server.users.default.accepts(b"secret") or not is_open


@pytest.mark.parametrize("mode", [[], ["--sentinel"]], ids=str)
def test_user_line_cannot_cancel_requirepass(mode: list[str]) -> None:
    Path("node.conf").write_text("user default on nopass +@all\nrequirepass secret")
    config = Config()
    config.load_args(["node.conf", *mode])
    with pytest.raises(ConfigFileError, match="'requirepass' is set"):
        create_server(config)


def test_removing_the_default_password_clears_requirepass(make_node: Any) -> None:
    node = make_node(requirepass="secret")
    node.ask("AUTH", "secret")
    node.ask("ACL", "SETUSER", "default", "nopass")
    assert node.ask("CONFIG", "GET", "requirepass") == [b"requirepass", b""]


def test_transaction_that_deletes_its_user_gains_no_permission(node: Any) -> None:
    node.ask("SET", "secret", "hidden")
    client = user(node, "+@transaction", "+eval", "+acl|deluser")
    node.server.clients[client.id] = client
    for command in ("MULTI", "ACL DELUSER alice", "EVAL return(redis.call('GET','secret')) 0"):
        node.ask(*command.split(), client=client)
    assert "NOPERM" in said(node, client, "EXEC")


@pytest.mark.parametrize(
    ("command", "rule"), [("MONITOR", "-monitor"), ("CLIENT TRACKING ON BCAST", "-client"), ("PSYNC ? -1", "-@admin")]
)
def test_feed_ends_with_its_permission(processes: Any, command: str, rule: str) -> None:
    server = processes.node()
    server.call("ACL", "SETUSER", "alice", "on", "nopass", "+@all")
    with socket.create_connection(("127.0.0.1", server.port)) as sock:
        sock.sendall(b"AUTH alice x\r\n")
        sock.recv(5)
        sock.sendall(f"{command}\r\n".encode())
        wait_until(lambda: re.search(rb"flags=[OSt]", server.call("CLIENT", "LIST")), "the feed starts")
        for change in ("-get", rule):
            server.call("ACL", "SETUSER", "alice", change)
            assert (b"user=alice" in server.call("CLIENT", "LIST")) == (change != rule)


def test_any_accepted_rules_survive_saving_and_loading(node: Any, tmp_path: Path) -> None:
    rng, users, path = Random(0), node.server.users, tmp_path / "redis.conf"

    def draw_text() -> bytes:
        return b"".join(rng.choices([*b"* * a ' \" ( ) \\ # | \xff".split(), b" ~*", b"\n"], k=rng.randrange(4)))

    def draw_rule() -> bytes:
        fixed = rng.choice(b"+select -select +@all -@connection +config -config|set db=1 %RW~*".split())
        return rng.choice([fixed, *(sign + draw_text() for sign in b"~ %R~ %W~ & +select|".split())])

    def read_state(name: bytes) -> object:
        return [[getattr(each, slot) for slot in each.__slots__] for each in users.get(name).selectors]

    accepted = 0
    for _ in range(400):
        selectors = (b"(%b %b)" % (quote(draw_rule()), quote(draw_rule())) for _ in range(rng.randrange(3)))
        if node.ask("ACL", "SETUSER", name := draw_text(), draw_rule(), draw_rule(), *selectors) != b"OK":
            continue
        accepted += 1
        expected, lines = read_state(name), node.ask("ACL", "LIST")
        users.delete([name])
        users.replace_all(users.parse(b"\n".join(lines), "file"))
        assert read_state(name) == expected, lines
        if accepted % 4 == 0:
            rewrite(config := Config(), path, lines)
            config.load_args([str(path)])
            users.set(name, [b"reset", *config.users[name]])
            assert read_state(name) == expected, lines
        users.delete([name])
    assert accepted > 100


def test_application_has_no_administrative_command(node: Any) -> None:
    user(node, "~*", "&*", "+@all", "-@admin", "-@dangerous")
    commands = (
        *("CONFIG GET *", "CONFIG SET port 1", "CATALOG SET a b", "DEBUG SLEEP 0", "MODULE LOAD m", "SHUTDOWN"),
        *("REPLICAOF h 1", "SLAVEOF h 1", "FAILOVER", "MIGRATE h 1 k 0 1", "PSYNC ? -1", "SYNC", "REPLCONF capa eof"),
        *("CLUSTER MEET h 1", "CLUSTER REPLICATE id", "CLUSTER FAILOVER", "CLUSTER RESET", "ACL SETUSER a", "MONITOR"),
    )
    for command in commands:
        assert b"has no permissions" in node.ask("ACL", "DRYRUN", "alice", *command.split()), command


def test_password_is_stored_as_its_hash(node: Any) -> None:
    node.ask("ACL", "SETUSER", "alice", ">hunter2")
    assert [*node.server.users.get(b"alice").passwords] == [sha256(b"hunter2").hexdigest().encode()]


def start_from_file():
    config = Config()
    config.load_args(["node.conf"])
    server = create_server(config)
    server.reactor.close()
    return server


def run(server, *commands):
    client = server.create_client()
    server.dispatcher.run(client, [command.encode().split() for command in commands])
    return bytes(client.out)


@pytest.mark.parametrize("aclfile", ["", "aclfile users.acl"])
@pytest.mark.parametrize("is_edited", [False, True])
def test_saved_copy_of_requirepass_does_not_outlive_it(aclfile, is_edited):
    Path("users.acl").touch()
    (config := Path("node.conf")).write_text(f"requirepass one\n{aclfile}\n")
    assert run(server := start_from_file(), "ACL SAVE" if aclfile else "CONFIG REWRITE") == b"+OK\r\n"
    if is_edited:
        config.write_text(re.sub("requirepass .*", "requirepass two", config.read_text()))
    else:
        assert run(server, "CONFIG SET requirepass two", "CONFIG REWRITE") == b"+OK\r\n" * 2
    default = start_from_file().users.default
    assert (default.accepts(b"one"), default.accepts(b"two")) == (False, True)


def test_password_from_acl_setuser_outlives_requirepass_until_that_is_saved_too():
    Path("users.acl").touch()
    Path("node.conf").write_text("requirepass one\naclfile users.acl\n")
    assert run(start_from_file(), "ACL SETUSER default resetpass >two", "ACL SAVE", "CONFIG REWRITE") == b"+OK\r\n" * 3
    server = start_from_file()
    assert (server.users.default.accepts(b"one"), server.users.default.accepts(b"two")) == (False, True)
    assert b"Run ACL SAVE first" in run(server, "CONFIG SET requirepass three", "CONFIG REWRITE")
    assert run(server, "ACL SAVE", "CONFIG REWRITE") == b"+OK\r\n" * 2
    assert start_from_file().users.default.accepts(b"three")


@pytest.mark.parametrize("line_end", ["\r", "\r\n", "\r\r\n"])
def test_password_applies_whatever_ends_the_comment_before_it(line_end):
    Path("node.conf").write_bytes(f"# comment{line_end}requirepass one{line_end}".encode())
    assert start_from_file().users.default.needs_password
