"""Which faults are injected together, where and when: a pure function of the seed."""

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from .faults import Fault

DELAY_MAX_S = 0.5


@dataclass(frozen=True, slots=True)
class ScheduledFault:
    """A fault with the indexes of its shards, its start within the episode, its duration and its own seed."""

    fault: Fault
    shards: tuple[int, ...]
    delay_s: float
    hold_s: float
    seed: int


def plan_episodes(
    faults: Sequence[Fault], shards: int, replicas: int, seed: int, *, overlap: bool = True
) -> Iterator[list[ScheduledFault]]:
    """Yield groups of overlapping faults without end. Every fault is used once before any is used again.

    The faults of an episode have disjoint shards, since two failures in one shard can destroy every current copy.
    Together they leave a majority of the nodes up.
    """
    rng = random.Random(seed)
    while True:
        unused = rng.sample(faults, len(faults))
        while unused:
            chosen = [unused.pop()]
            for fault in unused[::-1]:
                if overlap and can_overlap([*chosen, fault], shards, replicas):
                    chosen.append(fault)
                    unused.remove(fault)
            free = rng.sample(range(shards), shards)
            yield [
                ScheduledFault(
                    fault,
                    shards=tuple(free.pop() for _ in range(fault.shards)),
                    delay_s=0.0 if fault is chosen[0] else rng.uniform(0, DELAY_MAX_S),
                    hold_s=rng.uniform(*fault.hold_s),
                    seed=rng.getrandbits(32),
                )
                for fault in chosen
            ]


def can_overlap(faults: Sequence[Fault], shards: int, replicas: int) -> bool:
    """Return whether the faults may share an episode on a cluster of this size."""
    nodes_down = sum(1 + replicas if fault.nodes_down is None else fault.nodes_down for fault in faults)
    shards_used = sum(shards if fault.exclusive else fault.shards for fault in faults)
    return max(len(faults), shards_used) <= shards and 2 * nodes_down < shards * (1 + replicas)
