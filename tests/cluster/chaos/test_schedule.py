"""The fault schedule is reproducible, complete and inside the cluster's contract."""

from itertools import islice

import pytest
from pyredis_cluster.chaos.faults import FAULTS
from pyredis_cluster.chaos.schedule import ScheduledFault, plan_episodes


def plan(seed: int, shards: int = 3, replicas: int = 1, count: int = 200) -> list[list[ScheduledFault]]:
    return list(islice(plan_episodes(list(FAULTS.values()), shards, replicas, seed), count))


def test_seed_determines_the_schedule() -> None:
    assert plan(7) == plan(7) != plan(8)


def test_every_fault_runs_before_any_repeats() -> None:
    names = [each.fault.name for episode in plan(7) for each in episode]
    assert sorted(names[: len(FAULTS)]) == sorted(FAULTS)


def test_without_overlap_each_episode_has_one_fault() -> None:
    episodes = plan_episodes(list(FAULTS.values()), 3, 1, 7, overlap=False)
    assert sorted(only.fault.name for (only,) in islice(episodes, len(FAULTS))) == sorted(FAULTS)


@pytest.mark.parametrize(("shards", "replicas"), [(3, 1), (3, 2), (5, 1)])
def test_overlapping_faults_share_no_shard_and_leave_a_majority(shards: int, replicas: int) -> None:
    episodes = plan(1, shards, replicas)
    assert any(len(episode) > 1 for episode in episodes)
    for episode in episodes:
        used = [shard for each in episode for shard in each.shards]
        assert len(used) == len(set(used))
        down = sum(1 + replicas if each.fault.nodes_down is None else each.fault.nodes_down for each in episode)
        assert down < shards * (1 + replicas) / 2
        if any(each.fault.exclusive for each in episode):
            assert sum(1 for each in episode if each.shards) == 1
