"""Recurring jobs, in virtual time."""

from __future__ import annotations

from math import inf

import pytest
import trio
import trio.testing
from pyredis_cluster.node.process import timers as module
from pyredis_cluster.node.process.timers import RETRY_DELAY_MS, Timers, next_tick_ms


def now_ms() -> int:
    return round(trio.current_time() * 1000)


@pytest.fixture
def timers(monkeypatch: pytest.MonkeyPatch) -> Timers:
    monkeypatch.setattr(module, "monotonic_ms", now_ms)
    return Timers()


@pytest.mark.parametrize(("due_ms", "expected"), [(200, [200, 400, 800]), (700, [700, 800]), (inf, [])])
async def test_job_can_be_moved(
    timers: Timers, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock, due_ms: float, expected: list[int]
) -> None:
    runs = []

    def job() -> float:
        runs.append(now_ms())
        return next_tick_ms(400)

    timers.schedule(job, 500)
    nursery.start_soon(timers.run, lambda: False)
    await trio.sleep(0.1)
    timers.schedule(job, due_ms)
    await trio.sleep(1)
    assert runs == expected


async def test_failing_job_is_retried(
    timers: Timers, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    runs = []

    def job() -> float:
        runs.append(now_ms())
        raise RuntimeError

    timers.schedule(job)
    nursery.start_soon(timers.run, lambda: False)
    await trio.sleep(1.5 * RETRY_DELAY_MS / 1000)
    assert runs == [0, RETRY_DELAY_MS]


async def test_no_job_runs_after_one_has_stopped_the_server(timers: Timers) -> None:
    with trio.CancelScope() as serving:

        def stop() -> float:
            serving.cancel()
            return inf

        timers.schedule(stop)
        timers.schedule(lambda: pytest.fail("ran after the stop"))
        await timers.run(lambda: serving.cancel_called)
