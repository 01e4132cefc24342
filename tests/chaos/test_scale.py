"""`scale` under the workloads and checks of `verify`, while nodes and the command itself are killed."""

import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from pyredis_cluster.admin.durability import DURABILITIES, Durability
from pyredis_cluster.chaos.arena import Injection, list_shards
from pyredis_cluster.chaos.checks import check_history
from pyredis_cluster.chaos.faults import Fault, Impact
from pyredis_cluster.chaos.history import FaultEvent
from pyredis_cluster.chaos.verify import VerifyOptions, run_verify
from pyredis_cluster.errors import DirectoryLocked, OperatorError
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from tests.support.processes import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

KILLS_MAX = 6
STEP_TIMEOUT_S = 120


def wait_for_progress(run: Injection, command: subprocess.Popen[bytes]) -> None:
    """Wait until a few nodes have joined or left, a few batches of slots have moved, or the command has ended."""
    steps, seen = run.rng.randint(1, 4), set()

    def has_progressed() -> bool:
        with run.arena.read() as topology:
            seen.add((len(topology.members), *sorted(map(len, topology.owned.values()))))
        return len(seen) > steps or command.poll() is not None

    wait_until(has_progressed, "scale makes progress", STEP_TIMEOUT_S)


def kill_and_restart_a_node(run: Injection, command: subprocess.Popen[bytes]) -> None:
    """Also stop the command, at random or if it holds the lock that a restart needs."""
    cluster = run.arena.cluster
    with run.arena.read() as topology:
        cluster.reload()
        run.shards = list_shards(topology)
        with suppress(OperatorError):  # The roles may have just changed.
            run.checkpoint()
        shard = run.rng.choice(run.shards)
        with suppress(OperatorError):  # The node may have just been removed.
            run.kill(run.rng.choice([shard.primary, *shard.members]), importing=range(SLOT_COUNT))
    time.sleep(run.rng.random())
    if run.rng.random() < 0.5:
        with suppress(DirectoryLocked), cluster.lock(wait=False):
            run.arena.revive()
            return
    command.send_signal(run.rng.choice([signal.SIGINT, signal.SIGKILL]))
    command.wait(STEP_TIMEOUT_S)
    with cluster.lock():
        run.arena.revive()


def scale_with_kills(run: Injection, shards: int, *options: object) -> None:
    words = ["scale", "--shards", shards, "--yes", "--dir", run.arena.cluster.directory, *options]
    argv = [sys.executable, "-P", "-m", "pyredis_cluster", *map(str, words)]
    command = subprocess.Popen(argv)
    try:
        for _ in range(KILLS_MAX):
            wait_for_progress(run, command)
            if command.poll() == 0:
                break
            kill_and_restart_a_node(run, command)
            if command.poll() is not None:
                command = subprocess.Popen(argv)
        if command.wait(STEP_TIMEOUT_S):  # The last kill may have failed it.
            subprocess.run(argv, check=True, timeout=STEP_TIMEOUT_S)
    finally:
        command.kill()
        command.wait()
        run.arena.cluster.reload()
    run.arena.wait_until_healed()
    run.arena.report_failures()
    with run.arena.read() as topology:
        assert len(topology.members) == len(run.arena.cluster.nodes) == 2 * shards
        for shard in list_shards(topology):
            assert len(shard.replicas) == 1
            assert len(shard.slots) == pytest.approx(SLOT_COUNT / shards, abs=1)


@contextmanager
def scale_out_and_in(run: Injection) -> Iterator[None]:
    scale_with_kills(run, 5, "--port", run.arena.spare_ports[0])
    yield
    scale_with_kills(run, 3)


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("durability", DURABILITIES)
def test_three_shards_to_five_and_back_keeps_the_contract(durability: Durability, seed: int, tmp_path: Path) -> None:
    fault = Fault("scale", "Scale out and in", scale_out_and_in, Impact.LOSSY, failovers=2 * KILLS_MAX, exclusive=True)
    options = VerifyOptions(duration_s=0, seed=seed, durability=durability, large_key_size=1_000, faults=[fault])
    history = run_verify(options, tmp_path, lambda _: None)
    assert [event.error for event in history.select(FaultEvent)] == [""]
    assert [violation.summary for violation in check_history(history).violations] == []
