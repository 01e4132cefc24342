"""A copy is set aside if the one that replaces it lacks some of its writes, however the two came about."""

import random
from dataclasses import dataclass, field

import pytest
from pyredis_cluster.node.storage.journal.epoch import ANCESTORS_MAX, DataEpoch

SHARD_ID = "a" * 40


@dataclass
class Data:
    """A copy. A write is its writer and its number. `replaced` has the writers that an election has replaced."""

    epoch: DataEpoch = field(default_factory=DataEpoch)
    writes: tuple[tuple[int, int], ...] = ()
    replaced: frozenset[int] = frozenset()

    def reload(self) -> Data:
        epoch = DataEpoch()
        epoch.load_aux(self.epoch.to_aux())
        return Data(epoch, self.writes, self.replaced)


@pytest.mark.parametrize("seed", range(10))
def test_copy_is_overridden_if_it_loses_more_than_a_tail(seed: int) -> None:
    rng, copies = random.Random(seed), [Data()]
    for writer in range(40):
        data = rng.choice(copies[-4 * seed :]).reload()
        is_elected = bool(data.writes) and rng.random() < 0.3
        if is_elected:
            data.replaced |= {data.writes[-1][0]}
        data.epoch.end(len(data.writes))
        for number in range(3):
            data.epoch.start(SHARD_ID, rng.randrange(3), rng.randrange(3), may_drop_tail=is_elected)
            data.writes += ((writer, number),)
            copies.append(data.reload())
    for winner in copies[1:]:
        for loser in copies[1:]:
            last = loser.writes[-1]
            is_lost = last not in winner.writes and last[0] not in {winner.writes[-1][0], *winner.replaced}
            if is_lost or len(winner.epoch.ancestors) < ANCESTORS_MAX:
                assert winner.epoch.overrides(loser.epoch, len(loser.writes)) is is_lost
