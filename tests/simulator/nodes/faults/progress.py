"""Changes that nothing disturbs, and that must therefore finish, however slow the machines are.

Beside other faults, an operation may fail, and a crashed primary returns before it is clear whether it would have been
replaced. So only these faults notice a fixed timeout that is too short.
"""

from __future__ import annotations

from pyredis_cluster.errors import OperatorError

from ..settings import Settings
from .injection import FAULTS, Injection, Steps, fault


def _is_slow_cluster(settings: Settings) -> bool:
    return settings.is_slow and settings.is_cluster


@fault(12, runs_alone=True, applies=lambda settings: _is_slow_cluster(settings) and settings.replicas)
def slow_outage(run: Injection) -> Steps | None:
    """Make outages more frequent on slow machines, which have few faults."""
    return FAULTS["outage"].inject(run)


@fault(
    15, is_planned=True, runs_alone=True, applies=lambda settings: _is_slow_cluster(settings) and settings.shards > 1
)
def undisturbed_reshard(run: Injection) -> None:
    primaries = run.world.list_primaries()
    if len(primaries) < 2 or not all(primary.core.myself.owned for primary in primaries):
        raise OperatorError("a primary has no slots")
    with run.world.requiring_progress("reshard"):
        FAULTS["reshard"].inject(run)


@fault(8, is_planned=True, runs_alone=True, applies=_is_slow_cluster)
def undisturbed_catalog_change(run: Injection) -> None:
    node = run.hit_one(run.world.data_nodes)
    with run.world.requiring_progress("a change of the catalog"):
        node.call("CATALOG", "SET", "latency-monitor-threshold", run.rng.randrange(10**6, 10**7))
