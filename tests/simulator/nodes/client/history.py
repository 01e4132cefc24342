"""Apply changes to a cluster one after another, while the contracts keep checking their clients."""

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Any
from unittest.mock import patch

from ..script import settle
from ..timeline import Violation
from ..world import World
from .application import Application
from .changes import FAULTS, Change
from .contracts import CALL_ERRORS, Contract, Phase

RECOVERY_S = 10.0
REPLICAS_AGE_MAX_MS = 2000.0
"""A fifth of the real value, for which most of a run would be spent waiting."""
PAUSE_MAX_S = 0.4
CALM_S = 1.0


def describe_cluster(endpoint_type: str) -> dict[str, Any]:
    """Return the options of `build_world` for a cluster that announces "ip" or "hostname" and loses no write."""
    user = "listener on >secret +@all &news &sport* &{*"
    directives = {"cluster-preferred-endpoint-type": endpoint_type, "user": user, "cluster-node-timeout": "1000"}
    modes = {"is_sync": True, "persistence": "always", "uses_hostnames": True}
    return {"topology": "cluster", "shards": 2, "replicas": 1, "directives": directives, **modes}


class History:
    """A run of one driver. A call may fail only between a fault and the recovery of all contracts."""

    def __init__(self, world: World, driver: str) -> None:
        self._world = world
        self._application = Application(world, driver)
        self._rng = world.create_rng("history")
        self._phase = Phase(changed_s=inf)
        self._is_over = False
        self._resting: set[Contract] = set()
        """Those that have recovered and wait for the others. Their steps would only cost time."""
        patch("pyredis_cluster.client.core.routing.REPLICAS_AGE_MAX_MS", REPLICAS_AGE_MAX_MS).start()
        if world.seed % 4 == 3:
            world.add_machine("silent").is_on = False
            self._application.seed_hosts.insert(0, "silent")

    def run(self, kinds: Sequence[type[Contract]], changes: Sequence[Change]) -> None:
        """Apply the changes in a random order. A broken promise ends the simulation with a `Violation`."""
        self._application.process.spawn("history", partial(self._run, kinds, changes)).join()

    def _run(self, kinds: Sequence[type[Contract]], changes: Sequence[Change]) -> None:
        world, phase, spawn = self._world, self._phase, self._application.process.spawn
        contracts = [kind(world, self._application, phase) for kind in kinds]
        threads = [spawn(each.name, partial(self._repeat, each, step)) for each in contracts for step in each.steps]
        self._recover(contracts)
        for change in self._rng.sample(changes, len(changes)):
            world.timeline.note("", f"[{change.__name__}]")
            phase.changed_s = inf
            if change in FAULTS:
                phase.faulty_s = inf
            for _ in change(world, self._rng):
                world.scheduler.sleep(self._rng.random() / 10)
            self._recover(contracts)
        self._is_over = True
        for thread in threads:
            thread.join()
        for contract in contracts:
            contract.check_history()

    def _recover(self, contracts: list[Contract]) -> None:
        settle(self._world)
        scheduler, phase = self._world.scheduler, self._phase
        settled_s = scheduler.now_s
        for contract in contracts:
            while problem := contract.find_unrecovered(settled_s):
                if scheduler.now_s > settled_s + RECOVERY_S:
                    raise Violation(contract.name, problem)
                scheduler.sleep(0.1)
            self._resting.add(contract)
        self._resting.clear()
        self._world.timeline.note("", f"[the clients have recovered after {scheduler.now_s - settled_s:.1f} s]")
        phase.changed_s, phase.faulty_s = scheduler.now_s, min(phase.faulty_s, scheduler.now_s)
        scheduler.sleep(CALM_S)

    def _repeat(self, contract: Contract, step: Callable[[], None]) -> None:
        scheduler = self._world.scheduler
        while not self._is_over:
            start_s = scheduler.now_s
            try:
                if contract not in self._resting:
                    step()
            except CALL_ERRORS as error:
                self._world.timeline.note("app", f"{contract.name}: {error}")
                if start_s > self._phase.faulty_s:
                    raise Violation(contract.name, f"a call failed without a fault: {error}") from error
            scheduler.sleep(self._rng.random() * PAUSE_MAX_S)
