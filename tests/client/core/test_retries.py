"""The client runs a write at most once and keeps the order of the commands on a key."""

from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from pyredis_cluster.client.core.operations import ROUND_REQUESTS_MAX
from pyredis_cluster.client.core.plans import Command
from pyredis_cluster.client.protocol.errors import (
    ClientError,
    ClusterUnreachableError,
    ConnectionLostError,
    TryAgainError,
    WatchError,
    reply_error,
)
from pyredis_cluster.client.transport.socket_stream import Address, Wire
from pyredis_cluster.client.transport.tls_socket import TlsSocket
from pyredis_cluster.gossip.model.slots import key_slot

from .test_operations import HIGH, LOW, A, FakeCluster, first_times, multi_rule, transaction

SIBLING = b"{%b}sibling" % LOW
ASK = reply_error(f"ASK {key_slot(LOW)} b:2")
MOVED = reply_error(f"MOVED {key_slot(LOW)} b:2")
TRYAGAIN = reply_error("TRYAGAIN x")
LOST = ConnectionLostError("reset", maybe_applied=True)
REFUSED = ConnectionLostError("refused")


def failing(*failures: tuple[int, bytes, Any], **options: Any) -> FakeCluster:
    cluster = FakeCluster(**options)
    cluster.run(cluster.operations.connect())
    cluster.log.clear()
    cluster.rules += [first_times(*failure) for failure in failures]
    return cluster


@pytest.mark.parametrize("error", [ASK, MOVED, TRYAGAIN, reply_error("CLUSTERDOWN x")], ids=str)
def test_rejected_write_is_not_retried_after_a_later_write_ran(error: ClientError) -> None:
    cluster = failing((1, b"SET", error))
    assert cluster.pipeline(("SET", LOW, 1), ("SET", LOW, 2)) == [error, b"OK"]
    assert cluster.data[LOW] == b"2"


def test_order_covers_all_keys_of_a_command() -> None:
    cluster = failing((1, b"MSET", TRYAGAIN))
    assert isinstance(cluster.pipeline(("MSET", LOW, 1, SIBLING, 1), ("GET", SIBLING))[0], TryAgainError)


def test_other_keys_of_the_slot_do_not_prevent_a_retry() -> None:
    assert failing((1, b"SET", ASK)).pipeline(("SET", LOW, 1), ("SET", SIBLING, 1)) == [b"OK"] * 2


def test_retry_waits_for_an_earlier_command_on_another_route() -> None:
    cluster = failing((3, b"MSET", TRYAGAIN), (1, b"SET", ASK))
    assert cluster.pipeline(("MSET", LOW, 1, SIBLING, 1), ("SET", SIBLING, 2)) == [b"OK"] * 2
    assert cluster.data[SIBLING] == b"2"


@pytest.mark.parametrize("error", [ASK, MOVED], ids=str)
def test_redirected_commands_on_one_key_stay_pipelined(error: ClientError) -> None:
    cluster = failing((50, b"SET", error))
    assert cluster.pipeline(*[("SET", LOW, number) for number in range(50)]) == [b"OK"] * 50
    assert cluster.exchanges == 3


def test_flushall_waits_for_redirected_writes() -> None:
    cluster = failing((1, b"SET", ASK))
    cluster.pipeline(("SET", LOW, 1), ("FLUSHALL",))
    assert cluster.sent()[-1][1] == [b"FLUSHALL"]


def test_pipeline_reads_the_slots_it_writes_from_the_primary() -> None:
    cluster = FakeCluster(read_from="replica")
    cluster.slots = [[0, 16383, [b"a", 1], [b"b", 2]]]
    cluster.pipeline(("SET", LOW, 1), ("GET", LOW), ("GET", HIGH))
    assert [address == A for address, _ in cluster.sent()] == [True, True, False]


def test_lost_read_is_retried_only_once() -> None:
    cluster = failing((9, b"GET", LOST))
    with pytest.raises(ClusterUnreachableError):
        cluster.execute("GET", LOW)
    assert len(cluster.sent()) == 2


@pytest.mark.parametrize("key", [LOW, HIGH])
def test_lost_read_is_not_retried_after_a_later_write(key: bytes) -> None:
    assert isinstance(failing((1, b"GET", LOST)).pipeline(("GET", LOW), ("SET", key, 1))[0], ClientError)


def test_long_pipeline_stops_after_a_lost_write() -> None:
    cluster = failing((1, b"SET", LOST))
    results = cluster.pipeline(*[("SET", LOW, 1)] * (ROUND_REQUESTS_MAX + 1))
    assert (results[-2].maybe_applied, results[-1].maybe_applied, cluster.data) == (True, False, {})


@pytest.mark.parametrize(
    "line", ["BLPOP k 1", "DEL k", "EVAL x 0", "WAIT 1 1", "CLIENT KILL ID 1", "CLUSTER FAILOVER", "SCRIPT KILL"]
)
def test_lost_command_with_side_effects_is_not_resent(line: str) -> None:
    args = line.encode().split()
    with pytest.raises(ConnectionLostError) as caught:
        failing((1, args[0], LOST)).execute(*args)
    assert caught.value.maybe_applied


def test_partial_split_write_is_reported_as_maybe_applied() -> None:
    with pytest.raises(ConnectionLostError) as caught:
        failing((1, b"MSET", REFUSED), attempts_max=1).execute("MSET", LOW, 1, HIGH, 2)
    assert caught.value.maybe_applied


def test_failed_repeat_of_a_lost_write_is_reported_as_maybe_applied() -> None:
    with pytest.raises(ConnectionLostError) as caught:
        failing((1, b"SET", LOST), (99, b"SET", REFUSED), retry_writes=True).execute("SET", LOW, 1)
    assert caught.value.maybe_applied


def test_transaction_is_not_resent_if_multi_was_rejected() -> None:
    cluster = failing((1, b"MULTI", reply_error("LOADING x")))
    state, queue = transaction(cluster, ("INCR", LOW))
    with pytest.raises(ClientError, match="LOADING"):
        cluster.run(state.execute(queue))


def test_transaction_does_not_run_after_its_watch_was_lost() -> None:
    cluster = failing((1, b"GET", LOST))
    cluster.rules.append(multi_rule([b"OK"]))
    state, queue = transaction(cluster, ("SET", LOW, 1))
    cluster.run(state.watch([LOW]))
    with pytest.raises(ConnectionLostError):
        cluster.run(state.execute_now(Command([b"GET", LOW])))
    with pytest.raises(WatchError):
        cluster.run(state.execute(queue))


def test_failed_tls_send_may_have_been_applied() -> None:
    sock = Mock(TlsSocket, fileno=lambda: 0, send=Mock(side_effect=ConnectionResetError))
    sock.setblocking = sock.setsockopt = sock.shutdown = Mock()
    with pytest.raises(ConnectionLostError) as caught:
        Wire(sock, A).begin(b"x", 1)
    assert caught.value.maybe_applied


def check_random_pipeline(rng: Random) -> None:
    keys = [LOW, SIBLING, SIBLING + b"2"]
    commands = [(rng.choice([b"SUNION", b"PFMERGE"]), *rng.sample(keys, rng.randint(1, 2)), n) for n in range(8)]
    ran: list[int] = []

    def answer(_: Address, command: list[bytes]) -> Any:
        if not command[-1].isdigit():
            return NotImplemented
        if rng.random() < 0.7:
            return rng.choice([ASK, MOVED, TRYAGAIN])
        is_lost = rng.random() < 0.1
        if command[0] == b"PFMERGE" or not is_lost:
            ran.append(int(command[-1]))
        if is_lost:
            raise ConnectionLostError("reset", maybe_applied=True)
        return ran[-1]

    cluster = FakeCluster()
    cluster.rules.append(answer)
    results = cluster.pipeline(*commands)
    assert len(ran) == len(set(ran))
    for number, result in enumerate(results):
        assert result == number or (isinstance(result, ClientError) and (number not in ran or result.maybe_applied))
    for index, first in enumerate(ran):
        for second in ran[index + 1 :]:
            one, other = commands[first], commands[second]
            assert first < second or one[0] == other[0] == b"SUNION" or set(one[1:]).isdisjoint(other[1:])


def test_random_rejections_and_losses_never_repeat_or_reorder() -> None:
    for seed in range(1000):
        check_random_pipeline(Random(seed))
