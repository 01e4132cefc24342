"""The blocking, asyncio and Trio clients keep the promises of their guide."""

from collections.abc import Iterator
from itertools import cycle
from typing import Any, NamedTuple

import pytest
import redis
from redis.cache import CacheConfig

from tests.simulator.nodes.client import changes, contracts
from tests.simulator.nodes.client.application import DRIVERS, Application
from tests.simulator.nodes.client.history import History, describe_cluster
from tests.simulator.nodes.edits import Edit
from tests.simulator.nodes.world import World
from tests.support.requirements import ROOT
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive


def list_histories() -> Iterator[Any]:
    """Yield seeds, for which the drivers take turns. The first history of each driver is not `long`."""
    for seed, driver in zip(range(1, 13), cycle(DRIVERS)):
        directives = describe_cluster("hostname" if seed % 2 else "ip")["directives"]
        yield pytest.param(seed, directives, driver, id=f"{seed}-{driver}", marks=[pytest.mark.long] * (seed > 3))


@pytest.mark.timeout(300)
@pytest.mark.parametrize(("seed", "directives", "driver"), [*list_histories()])
@simulated(**describe_cluster("ip"))
def test_history_breaks_no_promise(world: World, seed: int, directives: object, driver: str) -> None:
    History(world, driver).run(contracts.CONTRACTS, changes.PLANNED + changes.FAULTS)


def test_guide_makes_the_promises() -> None:
    guide = " ".join((ROOT / "docs/guides/client.md").read_text(encoding="utf-8").split())
    assert not [promise for each in contracts.CONTRACTS for promise in each.promises if promise not in guide]


class Bug(NamedTuple):
    """A deliberate bug, and the violation that a contract must report when a change is repeated."""

    edit: Edit
    contract: type[contracts.Contract]
    change: changes.Change
    violation: str


BUGS = {
    "resent-write": Bug(
        Edit("client.core.routing:Router.on_failure", "request.repeatable and ", ""),
        contracts.Writes, changes.delay_replies, "ran 2 times",
    ),
    "denied-write": Bug(
        Edit("client.exceptions:to_public_error", "error.maybe_applied", "False"),
        contracts.Writes, changes.delay_replies, "failed write",
    ),
    "seed-name-forgotten": Bug(
        Edit("client.core.routing:Router.refresh_candidates", "*names, *nodes, *self.seeds", "*(nodes or self.seeds)"),
        contracts.Writes, changes.change_addresses, "no success",
    ),
    "scan-ignores-moves": Bug(
        Edit("client.core.scan:ScanState.next_page", "&= own", "&= -1 if current.wire else own"),
        contracts.Scans, changes.move_atomically, "a scan is wrong",
    ),
    "invalidation-ignored": Bug(
        Edit("client.core.cache:Tracker._apply_invalidations", "to_args(reply[-1])", "[]"),
        contracts.Caching, changes.fail_over, "after it had become",
    ),
    "silent-node-trusted": Bug(
        Edit("client.core.cache:Tracker._fresh_entry", "+ SILENCE_MAX_MS", "+ 60_000"),
        contracts.Caching, changes.freeze_primary, "after it had become",
    ),
    "no-periodic-refresh": Bug(
        Edit("client.core.routing:Router.adopt", "REPLICAS_AGE_MAX_MS", "inf"),
        contracts.ReplicaReads, changes.add_replica, "no success",
    ),
    "primary-takes-turns": Bug(
        Edit("client.core.routing:Router._choose_reader", "ReadFrom.ANY", "ReadFrom.REPLICA"),
        contracts.ReplicaReads, changes.move_atomically, "served a read",
    ),
    "silent-connection-kept": Bug(
        Edit("client.core.pubsub_operations:Listener._poll", "self._silence_max_ms(connection)", "inf"),
        contracts.Subscriptions, changes.change_addresses, "no success",
    ),
    "gap-not-counted": Bug(
        Edit("client.core.pubsub_state:SubscriptionState._on_confirmed", "+= 1", "+= 0"),
        contracts.Subscriptions, changes.move_atomically, "gaps were counted",
    ),
    "message-dropped": Bug(
        Edit("client.core.pubsub_state:SubscriptionState.on_reply", "if message is not None:",
             "if message is not None and not (message[0] == 'smessage' and b'7' in reply[-1]):"),
        contracts.Subscriptions, changes.fail_over, "without a gap",
    ),
    "subscribe-returns-early": Bug(
        Edit("client.core.pubsub_operations:Listener._subscribe", "state.is_unconfirmed(topic)",
             "topic[0] != b's' and state.is_unconfirmed(topic)"),
        contracts.Subscriptions, changes.fail_over, "is not subscribed",
    ),
    "shared-errors": Bug(
        Edit("client.core.pubsub_operations:Listener._report", "if unclaimed", "if True"),
        contracts.Subscriptions, changes.fail_over, "error of another call",
    ),
}  # fmt: skip


@simulated(**describe_cluster("ip"))
def run_with_bug(world: World, name: str) -> None:
    edit, contract, change, _ = BUGS[name]
    edit.apply()
    History(world, "blocking").run([contract], [change] * 6)


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_oracle_notices_a_bug(name: str) -> None:
    with pytest.raises(pytest.fail.Exception, match=f"Violation: .*{BUGS[name].violation}"):
        run_with_bug(name=name)


def test_bugs_fit_the_code() -> None:
    assert all(bug.edit.compile() for bug in BUGS.values())


@pytest.mark.parametrize("driver", DRIVERS)
@simulated(topology="cluster", shards=2, replicas=0, directives={"cluster-require-full-coverage": "no"})
def test_slow_subscribe_delays_no_other_call(world: World, driver: str) -> None:
    application, (healthy, silent), scheduler = Application(world, driver), world.nodes, world.scheduler
    call, spawn = application.call, application.process.spawn

    def fail_to_subscribe(messages: Any) -> None:
        with pytest.raises(redis.ConnectionError):
            call(messages.ssubscribe, "a")

    def main() -> None:
        messages = application.create_client(retry_timeout_ms=3000).pubsub(ignore_subscribe_messages=True)
        call(messages.ssubscribe, "b")
        with world.network.cut([(application.process.machine, silent.machine)]):
            slow = spawn("slow", lambda: fail_to_subscribe(messages))
            while not slow.is_done:
                start_s = scheduler.now_s
                assert call(messages.get_message, timeout=0.1) is None
                call(messages.ssubscribe, "{b}2")
                healthy.call("SPUBLISH", "{b}2", "hello")
                assert call(messages.get_message, timeout=1)["data"] == b"hello"
                call(messages.sunsubscribe, "{b}2")
                assert scheduler.now_s - start_s < 0.15

    spawn("main", main).join()


@pytest.mark.parametrize("driver", DRIVERS)
@simulated(topology="standalone", replicas=0)
def test_cache_recovers_from_a_silent_invalidation_connection(world: World, driver: str) -> None:
    application, [node] = Application(world, driver), world.nodes

    def main() -> None:
        client = application.create_client(cache_config=CacheConfig())
        application.call(client.get, "key")
        [feed] = client.operations._trackers.get().feeds.values()
        feed.push.wire.sock._receive = lambda segment: None
        node.call("SET", "key", "new")
        for number in range(10):
            world.scheduler.sleep(0.5)
            application.call(client.get, f"other{number}")
            assert application.call(client.get, "key") == b"new" or number < 3
        start_s = world.scheduler.now_s
        assert application.call(client.get, "key") == b"new"
        assert world.scheduler.now_s == start_s, "the reply is cached again"

    application.process.spawn("main", main).join()
