"""A shell session across redirects, transactions and node failures."""

from collections.abc import Iterator

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.apply.create import create_cluster
from pyredis_cluster.errors import NodeRefused, NodeUnreachable
from pyredis_cluster.shell.session import Session

from tests.support.clusters import RunningNodes, start_nodes_in
from tests.support.processes import Processes, free_port

pytestmark = pytest.mark.system

# Slots 15495 and 3300, which are in different shards.
HIGH, LOW = b"a", b"b"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNodes]:
    """Yield two primaries. The first owns the lower slots."""
    nodes = start_nodes_in(tmp_path_factory.mktemp("session") / "nodes", [("save", '""')], 2)
    create_cluster(nodes.local.addresses, 0, Access(), lambda _: None)
    yield nodes
    nodes.local.destroy()


@pytest.fixture
def moves() -> list[Address]:
    return []


@pytest.fixture
def session(cluster: RunningNodes, moves: list[Address]) -> Iterator[Session]:
    with Session(cluster.local.addresses, Access(), on_redirect=lambda _slot, address: moves.append(address)) as made:
        yield made


def test_redirect_is_followed_and_reported(cluster: RunningNodes, session: Session, moves: list[Address]) -> None:
    assert session.run([b"SET", HIGH, b"1"]).data == b"OK"
    assert moves == [cluster.local.addresses[1]]
    assert session.run([b"GET", HIGH]).data == b"1"
    assert len(moves) == 1


def test_redirect_is_returned_when_follow_is_off(cluster: RunningNodes) -> None:
    with Session(cluster.local.addresses, Access(), follow=False) as session:
        assert session.run([b"GET", HIGH]).text.startswith("MOVED 15495 ")


def test_transaction_runs_on_the_node_of_its_first_key(session: Session, moves: list[Address]) -> None:
    session.run([b"DEL", HIGH])
    session.run([b"GET", LOW])
    moves.clear()
    session.run([b"MULTI"])
    assert session.run([b"INCR", HIGH]).data == b"QUEUED"
    assert (len(moves), session.queued) == (1, [[b"INCR", HIGH]])
    # The node rejects a transaction that includes another node's key.
    assert session.run([b"INCR", LOW]).text.startswith("MOVED")
    assert session.run([b"EXEC"]).text.startswith("EXECABORT")
    assert session.queued is None


def test_aborted_transaction_does_not_start_again_on_another_node(session: Session) -> None:
    session.run([b"GET", LOW])
    for command in ([b"MULTI"], [b"DECRBY", HIGH], [b"INCR", HIGH]):
        session.run(command)
    assert session.run([b"EXEC"]).text.startswith("EXECABORT")


def test_redirect_from_a_script_does_not_run_it_again(session: Session) -> None:
    session.run([b"DEL", LOW])
    script = b"redis.call('INCR', KEYS[1]) return {err='MOVED 1 %b'}" % str(session.address).encode()
    session.run([b"GET", HIGH])
    assert session.run([b"EVAL", script, b"1", LOW]).text.startswith("MOVED")
    assert session.run([b"GETDEL", LOW]).data == b"1"


def test_script_cannot_redirect_a_user_with_few_permissions(cluster: RunningNodes, session: Session) -> None:
    for port in cluster.ports:
        cluster.call(port, "ACL", "SETUSER", "caller", "on", ">p", "~*", "+@all", "-@read")
    session.run([b"AUTH", b"caller", b"p"])
    for key in (LOW, HIGH):
        assert session.run([b"EVAL", b"return {err='MOVED 1 127.0.0.1:1'}", b"1", key]).text == "MOVED 1 127.0.0.1:1"


def test_next_node_gets_the_login_after_auth_and_reset(cluster: RunningNodes, session: Session) -> None:
    for port in cluster.ports:
        cluster.call(port, "ACL", "SETUSER", "other", "on", ">p", "~*", "+@all")
    for command, user in ((b"AUTH other p", b"other"), (b"RESET", b"default"), (b"AUTH default any", b"default")):
        session.run(command.split())
        for key in (LOW, HIGH):
            session.run([b"GET", key])
        assert session.run([b"ACL", b"WHOAMI"]).data == user


def test_member_does_not_answer_for_another_with_its_address(cluster: RunningNodes, session: Session) -> None:
    replies = [session.ask(cluster.local.addresses[0], [b"DBSIZE"], cluster.node_id(port)) for port in cluster.ports]
    assert [reply.is_error for reply in replies] == [False, True]


def test_replies_cannot_be_turned_off(session: Session) -> None:
    assert session.run([b"client", b"reply", b"off"]).is_error


def test_an_ask_is_followed_for_one_command(cluster: RunningNodes, session: Session) -> None:
    first, second = cluster.ports
    for node in (first, second):
        cluster.call(node, "CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
    cluster.call(second, "CLUSTER", "SETSLOT", 3300, "IMPORTING", cluster.node_id(first))
    cluster.call(first, "CLUSTER", "SETSLOT", 3300, "MIGRATING", cluster.node_id(second))
    try:
        assert session.run([b"SET", LOW, b"moved"]).data == b"OK"
        assert cluster.pipeline(second, [("ASKING",), ("GET", LOW)])[1] == b"moved"
        for command in ([b"GET", HIGH], [b"MULTI"], [b"GET", LOW]):
            session.run(command)
        assert [item.data for item in session.run([b"EXEC"]).items] == [b"moved"]
    finally:
        cluster.pipeline(second, [("ASKING",), ("DEL", LOW)])
        cluster.call(first, "CLUSTER", "SETSLOT", 3300, "STABLE")
        cluster.call(second, "CLUSTER", "SETSLOT", 3300, "STABLE")


def test_the_next_connection_has_the_same_login_resp_version_and_database(processes: Processes) -> None:
    node = processes.node()
    node.call("CONFIG", "SET", "requirepass", "secret")
    address = Address("127.0.0.1", node.port)
    with Session([address], Access()) as session:
        assert session.run([b"GET", b"k"]).text.startswith("NOAUTH")
        session.run([b"HELLO", b"3", b"AUTH", b"default", b"secret"])
        session.run([b"SELECT", b"5"])
        session.close()
        assert session.run([b"CONFIG", b"GET", b"port"]).kind == "%"
        assert b" db=5 " in session.run([b"CLIENT", b"INFO"]).data
    with Session([address], Access(password="wrong")) as session, pytest.raises(NodeRefused, match="WRONGPASS"):
        session.run([b"PING"])


def test_client_name_is_not_mistaken_for_the_auth_option(processes: Processes) -> None:
    with Session([Address("127.0.0.1", processes.node().port)], Access()) as session:
        assert session.run([b"HELLO", b"3", b"SETNAME", b"auth"]).kind == "%"
        session.run([b"CONFIG", b"SET", b"requirepass", b"secret"])
        session.run([b"HELLO", b"3", b"SETNAME", b"auth", b"AUTH", b"default", b"secret"])
        session.close()
        assert session.run([b"PING"]).data == b"PONG"


def test_session_reconnects_to_a_restarted_node(processes: Processes) -> None:
    node = processes.node()
    with Session([Address("127.0.0.1", node.port)], Access()) as session:
        session.run([b"PING"])
        node.kill()
        node.start()
        assert session.run([b"PING"]).data == b"PONG"


def test_session_switches_to_another_node_when_one_dies(cluster: RunningNodes) -> None:
    seeds = [Address("127.0.0.1", free_port()), *cluster.local.addresses]
    with Session(seeds, Access()) as session:
        assert session.run([b"PING"]).data == b"PONG"
        assert session.address == seeds[1]
    with Session(seeds[:1], Access()) as session, pytest.raises(NodeUnreachable, match="Connection refused"):
        session.run([b"PING"])
