"""What a cluster's persistence settings survive: the Persistence table of docs/guides/consistency.md."""

from collections.abc import Mapping, Sequence
from contextlib import closing
from enum import Enum

from pyredis_cluster.node.config.table import PERSISTENCE_SETTINGS

from .settings import read_settings
from .topology import Member

PROMISE = (
    "An acknowledged write survives any crashes and power cuts, "
    "and the loss of any one disk while its shard had a second copy."
)
EVENTS = ("all nodes are stopped", "all nodes are killed", "all nodes lose power")


class Loss(Enum):
    """The acknowledged writes that a node can lack after a restart, from the fewest to the most."""

    NONE = "none"
    BEHIND_FSYNC = "about the last 0.1 s, or 2 s on a slow disk"
    SINCE_FSYNC = "about the last 2 s"
    PAGE_CACHE = "those that the kernel had not yet written to disk"
    SINCE_SNAPSHOT = "those since the last snapshot"
    ALL = "all, unless you have saved a snapshot"

    @property
    def rank(self) -> int:
        return list(Loss).index(self)


def survives_stop(settings: Mapping[str, str]) -> bool:
    """Return whether a node with these settings has all of its writes on disk after SIGTERM."""
    on_sigterm = settings.get("shutdown-on-sigterm", "").split()
    saves = "save" in on_sigterm or (settings.get("save") != "" and "nosave" not in on_sigterm)
    return saves or settings.get("appendonly") != "no"


def predict_losses(settings: Mapping[str, str]) -> tuple[Loss, Loss, Loss]:
    """Return what a node with these settings loses in each of `EVENTS`."""
    if settings["appendonly"] == "no":
        unsaved = Loss.SINCE_SNAPSHOT if settings["save"] else Loss.ALL
        return Loss.NONE if survives_stop(settings) else unsaved, unsaved, unsaved
    crash, power_cut = {
        "always": (Loss.NONE, Loss.NONE),
        "everysec": (Loss.BEHIND_FSYNC, Loss.SINCE_FSYNC),
        "no": (Loss.NONE, Loss.PAGE_CACHE),
    }[settings["appendfsync"]]
    return Loss.NONE, crash, Loss.PAGE_CACHE if settings["no-appendfsync-on-rewrite"] == "yes" else power_cut


def read_losses(members: Sequence[Member]) -> dict[str, str]:
    """Describe the loss in each of `EVENTS`. Any data node can become a primary, so the weakest one decides.

    Raises:
        OperatorError: If a node's settings cannot be read.
    """
    by_node = []
    for member in members:
        if not member.myself.is_witness:
            with closing(member.connection):
                # Redis 6 takes only one pattern, and lacks `shutdown-on-sigterm`.
                settings = {
                    name: read_settings(member.connection, [name]).get(name, "") for name in PERSISTENCE_SETTINGS
                }
            by_node.append(predict_losses(settings))
    by_event = zip(EVENTS, *by_node, strict=True)
    return {event: max(losses, key=lambda loss: loss.rank).value for event, *losses in by_event}


def describe_guarantee(members: Sequence[Member]) -> str:
    """Return `PROMISE` if the nodes' settings give it, and otherwise a table of what they can lose.

    Raises:
        OperatorError: If a node's settings cannot be read.
    """
    losses, is_sync = read_losses(members), all(member.is_sync for member in members)
    if is_sync and {*losses.values()} == {Loss.NONE.value} and not any(each.allows_data_loss for each in members):
        return PROMISE
    if not all(member.is_primary for member in members):
        tail = "those that had not reached it when its primary failed"
        losses = {"a replica takes over": Loss.NONE.value if is_sync else tail, **losses}
    rows = (f"  {event + ':':<23}{loss}" for event, loss in losses.items())
    return "\n".join(["Acknowledged writes that can be lost when", *rows])
