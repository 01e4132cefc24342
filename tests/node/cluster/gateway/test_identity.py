"""A gateway client's commands run as its own user, or not at all."""

from hashlib import sha256

import pytest
import redis
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.node.cluster.gateway.protocol import Frame, FrameParser, control

from tests.support.processes import Certificates, Processes, free_port, wait_for_cluster_ok

from .support import CLOSED, Deployment, codes


def test_requirepass_applies_to_new_clients(gateway: Deployment) -> None:
    admin = gateway.connect("SET a secret", "CONFIG SET requirepass pw")
    client = gateway.connect()
    assert codes(client.pipeline("GET a", "AUTH no", "GET a")) == ["-NOAUTH", "-WRONGPASS", "-NOAUTH"]
    assert codes(client.pipeline("AUTH pw", "GET a", "RESET", "GET a")) == ["OK", "secret", "RESET", "-NOAUTH"]
    assert client.pipeline("AUTH pw", "GET a") == ["OK", "secret"]
    assert admin.call("GET a") == "secret"


def test_password_of_only_the_data_node_is_enforced(gateway: Deployment) -> None:
    gateway.connect("SET a secret", "CONFIG SET masterauth pw")
    gateway.far.call("CONFIG", "SET", "requirepass", "pw")
    assert gateway.connect().call("GET a") == CLOSED


@pytest.mark.parametrize("is_everywhere", [True, False])
def test_deleted_user_is_disconnected_and_writes_nothing(gateway: Deployment, is_everywhere: bool) -> None:
    admin = gateway.connect("ACL SETUSER bob on >pw ~* +@all")
    clients = [gateway.connect("AUTH bob pw"), gateway.connect("AUTH bob pw", "GET a")]
    assert (admin if is_everywhere else gateway.connect(port=gateway.far.port)).call("ACL DELUSER bob") == 1
    assert [client.call("SET a 1") for client in clients] == [CLOSED, CLOSED]
    assert admin.call("GET a") is None


def test_deleted_user_stays_deleted_after_a_failover(gateway: Deployment) -> None:
    client = gateway.connect("ACL SETUSER bob on >pw ~* +@all", "AUTH bob pw")
    assert all(b"bob" in node.call("ACL", "USERS") for node in gateway.cluster.nodes)
    assert client.pipeline("ACL DELUSER bob", "SET a 1") == [1, CLOSED]
    gateway.fail_over()
    assert all(node.call("ACL", "USERS") == [b"default"] for node in gateway.cluster.nodes)


def test_command_for_every_node_names_the_nodes_that_it_missed(gateway: Deployment) -> None:
    replica = gateway.cluster.nodes[-1]
    replica.kill()
    assert gateway.connect().call("CONFIG REWRITE") == (
        f"-ERR CONFIG REWRITE succeeded on 3 of 4 nodes. Repeat it on: 127.0.0.1:{replica.port} (not reached)"
    )


def test_rotation_closes_only_the_gateway_clients_of_the_old_password(gateway: Deployment) -> None:
    admin = gateway.connect("SELECT 2", "SET a 1", "ACL SETUSER bob on >old ~* &* +@all")
    old = [gateway.connect("AUTH bob old", command) for command in ("PING", "GET a", "SUBSCRIBE c", "MONITOR")]
    caller = gateway.connect("AUTH bob old", "SELECT 2", "GET a", "ACL SETUSER bob >new")
    moved = gateway.connect("AUTH bob new", "SUBSCRIBE c")
    assert old[1].call("GET a") is None
    assert caller.pipeline("ACL SETUSER bob <old", "INCR a", "ACL WHOAMI") == ["OK", 2, "bob"]
    for client in old:
        assert "after" not in str([*iter(client.read, CLOSED)])
    admin.call("PUBLISH c after")
    assert moved.read() == ["message", "c", "after"]


def test_throttled_login_keeps_its_place_in_a_pipeline(gateway: Deployment) -> None:
    client = gateway.connect("ACL SETUSER bob on >pw ~* +@all")
    replies = client.pipeline(*["AUTH bob wrong"] * 11, "AUTH bob pw", "ACL WHOAMI")
    assert codes(replies) == [*["-WRONGPASS"] * 11, "OK", "bob"]


def test_gateway_protocol_gives_an_ordinary_user_no_extra_rights(gateway: Deployment) -> None:
    gateway.connect("ACL SETUSER admin on ~* +@all", "ACL SETUSER bob on >pw ~b +@all -acl -select -monitor")
    admin_digest, far_id = sha256(b"10").digest(), gateway.far.call("CLUSTER", "MYID")
    for user, expected in ((b"bob", "-WRONGPASS"), (b"default", "")):
        client = gateway.connect(f"AUTH {user.decode()} pw", port=gateway.far.port)
        client.sock.sendall(encode_commands([[*b"CLUSTER GATEWAY UPSTREAM x admin x".split(), admin_digest, far_id]]))
        reply = client.read()
        assert reply.startswith(expected) if expected else reply[0].isdigit()
    relay = gateway.connect("AUTH bob pw", port=gateway.far.port)
    assert relay.call("CLUSTER GATEWAY RELAY x admin").startswith("-NOPERM")
    attempts = [[b"STATE", b"", *each.split()] for each in (b"SELECT 2", b"MONITOR", b"SUBSCRIBE c", b"SET a 1")]
    for words in (*attempts, [b"LOGIN", b"admin", b"", admin_digest]):
        client = gateway.connect(
            "AUTH bob pw", f"CLUSTER GATEWAY UPSTREAM x bob pw x {far_id.decode()}", port=gateway.far.port
        )
        client.sock.sendall(encode_commands([control(*words), [b"PING"]]))
        with client.sock.makefile("rb") as output:
            assert b"PONG" not in output.read()


@pytest.mark.parametrize("node_rules", ["~* +@all", "+psync +replconf +ping +cluster|syncslots +cluster|syncchannels"])
def test_client_never_runs_as_the_user_of_the_nodes_certificate(
    processes: Processes, certificates: Certificates, node_rules: str
) -> None:
    tls = {"tls_cluster": "yes", "tls_auth_clients_user": "CN"}
    options = {"cluster_enabled": "yes", "cluster_databases": "16", "cluster_unsharded_databases": "1-15", **tls}
    options["cluster_secret"] = "secret"
    if "+@all" not in node_rules:
        options["masteruser"] = "server"
    port, relay_port, directives = free_port(), free_port(), certificates.directives(**options)
    far = processes.node(**directives)
    near = processes.node(**certificates.directives(gateway_port=str(port), **options))
    seed = f"127.0.0.1:{directives['tls_port']}"
    processes.node(**certificates.directives(gateway_port=str(relay_port), gateway_nodes=seed, **tls))
    far.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    near.call("CLUSTER", "MEET", "127.0.0.1", directives["tls_port"])
    for node in (near, far):
        wait_for_cluster_ok(node)
        node.call("ACL", "SETUSER", "server", "on", *node_rules.split())
        node.call("ACL", "SETUSER", "client", "on", "~own", "+set", "+select", "+acl|whoami")
    for each in (port, relay_port):
        with redis.Redis(port=each, db=2, **certificates.options()) as client:
            assert client.acl_whoami() in ("client", b"client")
            assert client.set("own", 1)
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.set("other", 1)
        with redis.Redis(port=each, db=2, **certificates.options(certificates.authority.issue("stranger"))) as client:
            assert client.acl_whoami() in ("default", b"default")


def test_large_command_may_follow_auth_in_one_packet(gateway: Deployment) -> None:
    gateway.connect("CONFIG SET requirepass pw")
    for port in (gateway.port, gateway.far.port):
        for command, reply in (("MGET" + " a" * 11, [None] * 11), ("GET {a}" + "x" * 20_000, None)):
            assert gateway.connect(port=port).pipeline("AUTH pw", command, "PING") == ["OK", reply, "PONG"]
        assert "unauthenticated" in gateway.connect(port=port).pipeline("AUTH no", "MGET" + " a" * 11)[1]


def test_subscriber_that_revokes_its_own_channels_gets_the_reply(gateway: Deployment) -> None:
    client = gateway.connect("ACL SETUSER bob on >pw &* +@all", "HELLO 3 AUTH bob pw", "SUBSCRIBE a")
    assert client.pipeline("ACL SETUSER bob resetchannels", "PING") == ["OK", CLOSED]


def test_node_releases_the_reply_of_a_command_that_closes_its_connection(gateway: Deployment) -> None:
    gateway.connect("ACL SETUSER bob on >pw +@all")
    upstream = gateway.connect("AUTH bob pw", port=gateway.far.port)
    _, boundary = upstream.call(
        f"CLUSTER GATEWAY UPSTREAM x bob pw x {gateway.far.call('CLUSTER', 'MYID').decode()}"
    ).split()
    upstream.send("ACL DELUSER bob")  # Without END, as when a time slice ends before it.
    with upstream.sock.makefile("rb") as output:
        assert FrameParser(bytes.fromhex(boundary)).feed(output.read()) == [(b":1\r\n", Frame.CLOSING, b"")]


def test_broadcast_tracking_names_only_keys_that_the_user_may_read(gateway: Deployment) -> None:
    admin = gateway.connect("ACL SETUSER bob on >pw ~{a}shop* +@all")
    client = gateway.connect("HELLO 3 AUTH bob pw", "CLIENT TRACKING ON BCAST", "GET {a}shop")
    admin.pipeline("SET {a}secret 1", "SET {a}shop 1")
    assert client.read() == ["invalidate", ["{a}shop"]]
    gateway.far.call("ACL", "SETUSER", "bob", "allkeys")
    admin.call("SET {a}secret 2")
    assert client.read() == ["invalidate", None]


def test_event_classes_that_a_does_not_cover_reach_all_nodes(gateway: Deployment) -> None:
    admin = gateway.connect("CONFIG SET notify-keyspace-events EAn")
    subscriber = gateway.connect("SUBSCRIBE __keyevent@0__:new")
    admin.pipeline("SET {a}fresh 1", "SET {b}fresh 1")
    assert {subscriber.read()[2] for _ in range(2)} == {"{a}fresh", "{b}fresh"}


def test_gateway_hides_the_names_and_cached_values_of_unreadable_keys(gateway: Deployment) -> None:
    admin = gateway.connect("CONFIG SET notify-keyspace-events EA", "ACL SETUSER bob on >pw ~{?}shop &* +@all")
    client = gateway.connect("HELLO 3 AUTH bob pw", "CLIENT TRACKING ON")
    subscriber = gateway.connect("AUTH bob pw", "SUBSCRIBE __keyevent@0__:set")
    admin.pipeline("SET {a}secret 1", "SET {b}secret 1", "SET {a}shop 1", "CONFIG SET gateway-retry-ms 20")
    assert subscriber.read()[2] == "{a}shop"
    assert client.pipeline("KEYS *", "RANDOMKEY", "GET {a}shop") == [["{a}shop"], "{a}shop", "1"]
    admin.call("ACL SETUSER bob resetkeys")
    assert client.read() == ["invalidate", None]
    gateway.far.call("ACL", "SETUSER", "bob", "allkeys")
    assert codes(gateway.connect("AUTH bob pw").pipeline("KEYS *", "RANDOMKEY", "SCAN 15000")) == ["-TRYAGAIN"] * 3


def test_listener_needs_permission_on_every_primary(gateway: Deployment) -> None:
    gateway.connect("ACL SETUSER bob on >pw ~* &* +@all")
    gateway.far.call("ACL", "SETUSER", "bob", "-@all")
    for command in ("MONITOR", "PSUBSCRIBE *", "SSUBSCRIBE a", "CLIENT TRACKING ON BCAST"):
        assert gateway.connect("AUTH bob pw").call(command) == CLOSED


@pytest.mark.parametrize(
    "commands",
    [
        ["EVAL \"return redis.call('GET', '{a}secret')\" 1 {a}public"],
        ["SORT {a}public BY nosort GET {a}*"],
        ["MULTI", "EVAL \"return redis.call('GET', '{a}secret')\" 1 {a}public", "EXEC"],
    ],
)
def test_more_permissive_node_does_not_reveal_undeclared_keys(gateway: Deployment, commands: list[str]) -> None:
    client = gateway.connect("SET {a}secret 42", "RPUSH {a}public secret", "CONFIG SET gateway-retry-ms 20")
    gateway.near.call("ACL", "SETUSER", "default", "resetkeys", "~{a}public")
    assert "permissions differ" in client.pipeline(*commands)[-1]
    assert client.call("LLEN {a}public") == 1
    gateway.far.call("ACL", "SETUSER", "default", "resetkeys", "~{a}public")
    reply = str(client.pipeline(*commands)[-1])
    assert "ACL" in reply and "42" not in reply.replace("script:", " ").split()
