"""The schedule of a seed: episodes of overlapping faults."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from itertools import count
from random import Random
from typing import Self

from .faults import FAULTS
from .settings import Settings

STEPS_MIN = 22
SLOW_STEPS_MIN = 6
"""Slow machines idle for longer in each episode, which takes CPU time too."""
UNDISTURBED = {"durability-drills": 1, "replace-quiet-primary": 1, "write-during-fsyncs": 0.5}
"""Other faults often spoil the timing of these. So this share of the runs also gives each an episode of its own."""
SLIPS = "wrong-unit", "wrong-address", "file-of-another-cluster", "rival-files"
"""Every run of a cluster ends with one. It comes last, because it may change the number of shards and replicas."""


@dataclass(frozen=True)
class Step:
    """One fault. It starts after `delay_s` and that many further `log_lines`, which mark changes of state."""

    number: int
    episode: int
    fault: str
    delay_s: float
    log_lines: int
    hold_s: float

    def __str__(self) -> str:
        return f"#{self.number} {self.fault}"


@dataclass(frozen=True)
class Plan:
    seed: int
    settings: Settings
    steps: tuple[Step, ...]
    bug: str | None = None

    @classmethod
    def choose(cls, seed: int, required: Sequence[str] = ()) -> Self:
        """Plan with the `required` faults and some of the others, because a few kinds at a time meet more often."""
        rng = Random(seed)
        settings = Settings.choose(rng)
        usable = [each for each in FAULTS.values() if each.applies(settings) and (each.weight or each.name in required)]
        weights = {each: each.weight * rng.choice([0.02, 1]) + 10 * required.count(each.name) for each in usable}
        steps: list[Step] = []
        episodes = count()
        if settings.is_cluster and rng.random() < 0.25:  # Only the first change finds the catalog as the joins left it.
            steps.append(Step(0, next(episodes), "overtake-proposer", delay_s=0, log_lines=0, hold_s=0.1))
        while len(steps) < (SLOW_STEPS_MIN if settings.is_slow else STEPS_MIN):
            kinds = [each for each in usable if each.is_planned] if rng.random() < 0.2 else usable
            episode, size, delay_s = next(episodes), rng.choice([1, 2, 3, 5, 8, 12]), 0.0
            first, *others = rng.choices(kinds, [weights[each] for each in kinds], k=size)
            for kind in [first, *(each for each in others if not (first.runs_alone or each.runs_alone))]:
                delay_s += rng.uniform(0, rng.choice([0.005, 0.05, 0.3])) * settings.slowdown
                hold_s = rng.uniform(0, rng.choice([0.02, 0.3, 1.2])) * settings.slowdown
                steps.append(Step(len(steps), episode, kind.name, delay_s, rng.choice([0, 0, 1, 3]), hold_s))
        for name, share in UNDISTURBED.items():
            if FAULTS[name].applies(settings) and not settings.is_slow and rng.random() < share:
                steps.append(Step(len(steps), next(episodes), name, delay_s=0.1, log_lines=0, hold_s=0))
        steps.append(Step(len(steps), next(episodes), "drills", delay_s=0, log_lines=0, hold_s=0))
        if slips := [name for name in SLIPS if FAULTS[name].applies(settings)]:
            episode, slip = next(episodes), FAULTS[rng.choice(slips)]
            [other] = rng.choices(usable, [*weights.values()])
            for kind in [slip] if slip.runs_alone or other.runs_alone else [slip, other]:
                steps.append(Step(len(steps), episode, kind.name, rng.uniform(0, 0.05), log_lines=0, hold_s=0.1))
        return cls(seed, settings, tuple(steps))

    def keep(self, numbers: Collection[int]) -> Self:
        return replace(self, steps=tuple(step for step in self.steps if step.number in numbers))
