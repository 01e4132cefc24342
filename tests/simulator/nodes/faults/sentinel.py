"""Faults in the middle of a Sentinel's failover, which is too short for the others to hit often."""

from __future__ import annotations

from pyredis_cluster.admin.sentinel import SERVICE_NAME

from .injection import FAULTS, Injection, Steps, fault

_STAGES = ("+vote-for-leader", "+elected-leader", "+selected-slave", "+promoted-slave", "+slave-reconf-sent")
_INTERRUPTIONS = ("crash", "power-cut", "freeze", "partition", "full-disk", "sentinel-failover")


@fault(6, applies=lambda settings: settings.topology == "sentinel")
def interrupted_failover(run: Injection) -> Steps:
    """Cause a failover, and add a fault at one of its stages. That favors the Sentinel that has just logged it."""
    world, stopped = run.world, None
    if run.rng.random() < 0.3:
        run.hit_one(world.sentinels).call("SENTINEL", "FAILOVER", SERVICE_NAME)
    else:
        stopped = run.hit_one(world.list_primaries())
        stopped.machine.cut_power()
    try:
        if world.timeline.wait_for_line(run.rng.choice(_STAGES), 4 * world.settings.timeout_ms / 1000):
            name = run.rng.choice(_INTERRUPTIONS)
            run.label += f": {name}"
            yield from FAULTS[name].inject(run) or [None]
    finally:
        if stopped:
            stopped.start()
