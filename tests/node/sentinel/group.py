"""Simulated servers and Sentinels with a client that keeps writing, and what the tests do to them."""

import signal
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any

import pytest
from pyredis_cluster.admin.sentinel import SERVICE_NAME
from pyredis_cluster.errors import NodeRefused, OperatorError
from pyredis_cluster.node.execution.admission import Admission
from pyredis_cluster.node.execution.command import CHECK_ANY
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.node.sentinel.core import instances
from pyredis_cluster.node.sentinel.core.messages import parse_report

from tests.simulator.nodes.machine.process import Machine
from tests.simulator.nodes.settings import SentinelSettings
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import Test, simulated

DOWN_AFTER_S = 2
FAILOVER_TIMEOUT_S = 10
PASSWORD = "secret"
REPLICATION_DELAY_MAX_S = 0.2
"""The replicas are usually behind, so that a careless failover loses writes."""
WRITE_PAUSE_MAX_S = 0.2
STABLE_S = 2


def simulated_group(sentinels: int = 3, quorum: int = 2, replicas: int = 2, **options: Any) -> Callable[[Test], Test]:
    """Like `simulated`. Unlike those of random runs, the Sentinels have their default periods."""
    settings = SentinelSettings(sentinels, quorum, DOWN_AFTER_S * 1000, FAILOVER_TIMEOUT_S * 1000, timing={})
    directives = {"repl-timeout": 60}  # A replica that lags keeps its link.
    return simulated(topology="sentinel", replicas=replicas, sentinel=settings, directives=directives, **options)


def with_seeds(default: int, system: int, long: int) -> pytest.MarkDecorator:
    """Run this many seeds up to each tier."""
    marks = [()] * default + [pytest.mark.exhaustive] * (system - default) + [pytest.mark.long] * (long - system)
    return pytest.mark.parametrize("seed", [pytest.param(seed, marks=mark) for seed, mark in enumerate(marks)])


class Group:
    """Starts the client, which sends each write to the primary of a random Sentinel."""

    def __init__(self, world: World) -> None:
        self.servers, self.sentinels = world.data_nodes, world.sentinels
        self.rng = world.create_rng("group")
        self.sleep = world.scheduler.sleep
        self.acknowledged: set[int] = set()
        self._world = world
        self._slow_down_replication()
        world.applications[0].spawn("client", self._keep_writing)
        self.sleep(0.5 + self.rng.random())

    def _slow_down_replication(self) -> None:
        network, machines = self._world.network, {node.machine for node in self.servers}
        draw_usual_s = network.draw_delay_s

        def draw_delay_s(*ends: Machine) -> float:
            return self.rng.uniform(0, REPLICATION_DELAY_MAX_S) if machines.issuperset(ends) else draw_usual_s(*ends)

        network.draw_delay_s, network.buffer_bytes = draw_delay_s, 1 << 16

    def _keep_writing(self) -> None:
        for number in count():
            if (sentinel := self.rng.choice(self.sentinels)).is_ready:
                self._world.applications[0].spawn("write", partial(self._write, self.primary_of(sentinel), number))
            self.sleep(self.rng.uniform(0, WRITE_PAUSE_MAX_S))

    def _write(self, server: Node, number: int) -> None:
        with suppress(OperatorError):
            server.call("SADD", "writes", number, timeout_ms=60_000)
            self.acknowledged.add(number)

    # Observations

    def primary_of(self, sentinel: Node) -> Node:
        return next(each for each in self.servers if each.address.port == sentinel.monitor.group.primary.address.port)

    def find_lost_writes(self) -> set[int]:
        primary = self.wait_until_stable()
        assert self.acknowledged
        return self.acknowledged.copy() - read_writes(primary)

    def list_events(self) -> list[str]:
        return [line.split()[2] for line in self._world.timeline.lines]

    def count(self, event: str) -> int:
        return self.list_events().count(event)

    def wait_for_event(self, event: str, round_trips_max: int = 4) -> Node:
        """Return the next Sentinel that logs an event, up to a few round trips later."""
        timeline = self._world.timeline
        assert timeline.wait_for_line(event, 60)
        sentinel = next(each for each in self.sentinels if each.machine is timeline.last_writer)
        self.sleep(self.rng.uniform(0, 2 * round_trips_max * self._world.network.latency_s))
        return sentinel

    def wait_until_stable(self) -> Node:
        """Wait until there has been one primary for a while, which all running nodes follow, and return it."""
        calm_s = 0
        for _ in range(300):
            self.sleep(1)
            calm_s = calm_s + 1 if (primary := self._find_agreed_primary()) else 0
            if calm_s == STABLE_S:
                return primary
        raise AssertionError("no agreement on one primary")

    def _find_agreed_primary(self) -> Node | None:
        sentinels = [each for each in self.sentinels if each.is_ready]
        primary = self.primary_of(sentinels[0])
        replicas = [each for each in self.servers if each.is_ready and each is not primary]
        is_agreed = (
            all(self.primary_of(each) is primary and not each.monitor.is_urgent for each in sentinels)
            and all(len(each.monitor.group.instances) == len(self._world.nodes) - 1 for each in sentinels)
            and all(each.call("ROLE")[2:4] == [primary.address.port, b"connected"] for each in replicas)
        )
        return primary if is_agreed and is_writable(primary) else None

    # Faults

    def vary_latency(self) -> None:
        self._world.network.latency_s = self.rng.choice([0.001, 0.01, 0.06])

    def set_lagging(self, replica: Node, is_lagging: bool, primary: Node | None = None) -> None:
        """Hold back what a replica gets from its primary, by default the first server."""
        self._world.network.cuts[(primary or self.servers[0]).machine, replica.machine] = int(is_lagging)

    def restart(self, node: Node) -> None:
        """Kill a node and start it again. By default, a server has only what it was told to SAVE."""
        kill(node)
        node.start()
        while not node.is_ready:
            self.sleep(0.001)

    def add_alias(self, server: Node) -> tuple[str, int]:
        self._world.network.machines["10.1.0.1"] = server.machine
        return "10.1.0.1", server.address.port

    def unprotect_hellos(self) -> None:
        """Let the Sentinels take the servers for Redis's, on which anyone may publish a hello."""
        instances.parse_report = lambda text: (report := parse_report(text)) and replace(report, protects_hellos=False)
        for sentinel in self.sentinels:
            sentinel.call("SENTINEL", "RESET", SERVICE_NAME)
        self.wait_until_stable()  # They have found each other by their signatures.


def kill(node: Node) -> None:
    node.process.terminate(signal.SIGKILL)


def shut_down(node: Node) -> None:
    """Stop a server cleanly, and leave it stopped."""
    node.is_supervised = False
    with suppress(OperatorError):
        node.call("SHUTDOWN", timeout_ms=20_000)


def request_failover(sentinel: Node) -> None:
    with suppress(NodeRefused):
        sentinel.call("SENTINEL", "FAILOVER", SERVICE_NAME)


def read_writes(server: Node) -> set[int]:
    return {*map(int, server.call("SMEMBERS", "writes"))}


def is_writable(server: Node) -> bool:
    with suppress(OperatorError):
        return server.call("DEL", "nothing") == 0
    return False


def break_pauses(server: Node) -> None:
    _fail_commands(server, ("client|pause",), CommandError("no pause"))


def begin_outage(server: Node, code: str) -> None:
    """Give Sentinels the errors of this state, but keep taking writes, as a server does that has just left it."""
    _fail_commands(server, ("ping", "info", "exec") if code == "BUSY" else ("ping",), CommandError("outage", code))


def _fail_commands(server: Node, names: tuple[str, ...], error: CommandError) -> None:
    server.data.context.admission.add(
        Admission.INJECTED_ERROR, CHECK_ANY, lambda client, command, args: error if command.name in names else None
    )


def end_outage(server: Node) -> None:
    server.data.context.admission.remove(Admission.INJECTED_ERROR)
