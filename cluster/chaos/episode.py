"""Inject a group of faults and wait for the cluster to heal: the step that both `chaos` and `verify` repeat."""

import random
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from ..errors import OperatorError
from .arena import Arena, Injection, Shard, list_shards
from .history import FaultEvent
from .load import Load
from .schedule import ScheduledFault

FAULT_FREE_S = 0.3
"""Undisturbed load before an episode, whose writes must survive it, and after the last one."""


def run_episode(
    arena: Arena,
    load: Load,
    shards: Sequence[Shard],
    episode: Sequence[ScheduledFault],
    hold: Callable[[ScheduledFault, Injection], None],
    on_undone: Callable[[Sequence[FaultEvent]], None] = lambda _: None,
) -> list[FaultEvent]:
    """Run faults concurrently, and add them to the history.

    Args:
        shards: What the schedule's indexes refer to.
        hold: Called while a fault is in effect. The fault is undone when it returns.
        on_undone: Called before the wait for the cluster to heal.

    Raises:
        OperatorError: If the cluster does not heal.
    """
    history, fault_free_until_s = arena.history, time.monotonic() + FAULT_FREE_S

    def inject(scheduled: ScheduledFault, injection: Injection) -> FaultEvent:
        fault, error = scheduled.fault, ""
        time.sleep(max(0, fault_free_until_s - time.monotonic()) + scheduled.delay_s)
        started_s = history.now()
        try:
            if len(injection.shards) < fault.shards:
                raise OperatorError("skipped: a shard has no replica at the moment")
            injection.checkpoint()
            with fault.inject(injection):
                hold(scheduled, injection)
        except OperatorError as failure:
            # An overlapping fault can make an operator's command fail. That is no violation, if the cluster heals.
            error = str(failure)
        start_s, is_lossless = injection.hit_s or started_s, fault.is_lossless or arena.is_sync
        event = FaultEvent(fault.name, injection.detail, is_lossless, start_s, history.now(), error)
        history.add(event)
        return event

    with ExitStack() as stack:
        injections = []
        for scheduled in episode:
            topology = stack.enter_context(arena.read())  # One each, since a connection can be used by only one thread.
            usable = {shard.primary.node_id: shard for shard in list_shards(topology) if shard.replicas}
            own = [shard for index in scheduled.shards if (shard := usable.get(shards[index].primary.node_id))]
            injections.append(
                Injection(arena, topology, own, load, random.Random(scheduled.seed), scheduled.fault.name)
            )
            stack.callback(injections[-1].finish)
        try:
            with ThreadPoolExecutor(len(episode)) as pool:
                events = list(pool.map(inject, episode, injections))
            on_undone(events)
            arena.report_failures()
        finally:
            arena.revive()
        arena.wait_until_healed()
    for injection in injections:
        with arena.connect() as driver:
            driver.read_all(injection.reads)
    return events
