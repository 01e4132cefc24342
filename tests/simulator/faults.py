"""The kinds and rates of faults, and the schedule that a seed produces.

Each scheduled fault has its own seed, so a replay can omit some of them without changing the others.
"""

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace

from .prng import Prng

DATAGRAM_FAULTS = ("loss", "duplication", "reordering", "delay")
"""The faults whose rate is a probability per datagram."""
CONTINUOUS = (*DATAGRAM_FAULTS, "drift")
SCHEDULE_MAX = 10_000
"""The most faults in a schedule."""


@dataclass(frozen=True, slots=True)
class Faults:
    """Fault rates: a probability per datagram for the first four, and from `partitions` on, events per minute."""

    loss: float = 0.0
    duplication: float = 0.0
    reordering: float = 0.0
    """The datagram is delayed by a few milliseconds."""
    delay: float = 0.0
    """The datagram is delayed with a heavy-tailed distribution."""
    drift: float = 0.0
    """The maximum relative drift of a node's clock."""
    partitions: float = 0.0
    one_way: float = 0.0
    """A node can only send or only receive."""
    isolations: float = 0.0
    pauses: float = 0.0
    crashes: float = 0.0
    """The process dies and restarts with its disk intact."""
    old_disks: float = 0.0
    """The host loses power, and with it the writes to nodes.conf that were not fsynced."""
    forgotten_writes: float = 0.0
    """The host loses the last write to nodes.conf even if it was fsynced."""
    torn_disks: float = 0.0
    """nodes.conf is truncated, so the process does not start and the operator replaces the node."""
    lost_disks: float = 0.0
    """The process restarts with a new ID, and the operator swaps it for the old member."""
    replacements: float = 0.0
    """The operator replaces a machine that is gone for good."""
    meets: float = 0.0
    """The operator adds a node."""
    forgets: float = 0.0
    """The operator removes a replica, resets it and adds it again."""
    failovers: float = 0.0
    forced_failovers: float = 0.0
    takeovers: float = 0.0
    reshards: float = 0.0
    rejections: float = 0.0
    """A firewall rejects the datagrams that some nodes send to a live one."""
    lost_tails: float = 0.0
    """The process restarts without its latest writes."""
    lost_data: float = 0.0
    """The process restarts with its nodes.conf, but without data."""
    shard_crashes: float = 0.0
    """Several nodes of a shard crash in quick succession, and some of them lose data."""
    switches: float = 0.0
    """The operator switches from sync to async mode and back."""
    old_configs: float = 0.0
    """The process restarts with a backup of nodes.conf, and sometimes of its data too."""
    full_disks: float = 0.0
    shutdowns: float = 0.0
    failed_commands: float = 0.0
    """A replica applies only part of a transaction, and its full syncs fail for a while."""
    tool_failovers: float = 0.0
    """The operator runs `failover --force` on a primary, so that the tool chooses the replica."""

    @classmethod
    def all(cls) -> Faults:
        """Return all faults except `forgotten_writes` and `takeovers`, which can break invariants by design."""
        return cls(
            loss=0.02, duplication=0.01, reordering=0.05, delay=0.01, drift=0.01, partitions=2, one_way=2,
            isolations=2, pauses=4, crashes=4, old_disks=2, torn_disks=0.5, lost_disks=0.5, replacements=0.5,
            meets=0.3, forgets=0.5, failovers=3, forced_failovers=1, reshards=6, rejections=1, lost_tails=2,
            lost_data=1, shard_crashes=1.5, old_configs=4, full_disks=1, shutdowns=1, failed_commands=1,
            tool_failovers=1,
        )  # fmt: skip

    def text(self) -> str:
        """Format the faults for `parse`."""
        if self == Faults.all():
            return "all"
        given = [f"{field.name}={getattr(self, field.name):g}" for field in fields(self) if getattr(self, field.name)]
        return ",".join(given) or "none"


SYNC_FAULTS = replace(Faults.all(), drift=0.05, switches=0.5)
"""The meaning of "all" in sync mode."""
DEFAULT_RATES = replace(Faults.all(), switches=SYNC_FAULTS.switches, forgotten_writes=2, takeovers=1)
"""The rates of faults that are named without one."""


def parse(text: str, *, is_sync: bool = False) -> Faults:
    """Parse "all", "none" or a list such as "loss,crashes=6". Raises ValueError."""
    faults = Faults()
    for word in text.split(","):
        name, equals, rate = word.strip().partition("=")
        if name == "all":
            usual = SYNC_FAULTS if is_sync else Faults.all()
            faults = replace(usual, forgotten_writes=faults.forgotten_writes, takeovers=faults.takeovers)
        elif name in {field.name for field in fields(Faults)}:
            faults = replace(faults, **{name: float(rate) if equals else getattr(DEFAULT_RATES, name)})
        elif name != "none":
            raise ValueError(f"no such fault: {name}")
    return faults


@dataclass(frozen=True, slots=True)
class ScheduledFault:
    """A fault that is injected `at_ms` after the start. Its `seed` selects the victim and the details."""

    number: int
    at_ms: float
    kind: str
    seed: int


def draw_schedule(seed: int, faults: Faults, duration_ms: float) -> list[ScheduledFault]:
    """Return the faults for a seed in time order."""
    found: list[tuple[float, str, int]] = []
    for position, field in enumerate(fields(faults)):
        rate = getattr(faults, field.name)
        if field.name in CONTINUOUS or not rate:
            continue
        rng = Prng(seed << 8 ^ position)
        rng.getrandbits(64)
        at_ms = rng.uniform(0, 120_000 / rate)
        while at_ms < duration_ms and len(found) < SCHEDULE_MAX:
            found.append((at_ms, field.name, rng.getrandbits(64)))
            at_ms += rng.uniform(0, 120_000 / rate)
    return [ScheduledFault(number, *entry) for number, entry in enumerate(sorted(found))]


def describe(injected: Sequence[ScheduledFault]) -> str:
    """Format a schedule with one line per fault."""
    return "\n".join(f"  #{fault.number} at {fault.at_ms:.0f} ms: {fault.kind}" for fault in injected)
