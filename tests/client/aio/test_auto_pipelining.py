"""Concurrent calls share a connection, and each still gets exactly its own outcome."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest
import redis
from pyredis_cluster import UnansweredError
from pyredis_cluster.client.core import multiplexer
from pyredis_cluster.client.protocol.resp import encode_command
from redis.cache import CacheConfig

from .stage import Call, Stage

KINDS = pytest.mark.parametrize("kind", ["asyncio", "trio"])
TIMEOUT_S = 3
Command = tuple[bytes, bytes, bytes]


def staged(**options: Any) -> Callable[[Callable[[Stage], Awaitable[None]]], Any]:
    def decorate(scenario: Callable[[Stage], Awaitable[None]]) -> Any:
        def test(kind: str) -> None:
            Stage(kind, **options).run(scenario)

        return KINDS(test)

    return decorate


async def send(client: Any, commands: list[Command]) -> list[Any]:
    if len(commands) == 1:
        return [await client.execute_command(*commands[0])]
    pipe = client.pipeline()
    for command in commands:
        pipe.execute_command(*command)
    try:
        return await pipe.execute(raise_on_error=len(commands) == 2)
    except redis.ResponseError as error:  # Unlike an UnansweredError, it says nothing about the other command.
        return [error if f"Command # {number} " in str(error) else None for number in (1, 2)]


async def run_schedule(stage: Stage, seen: set[str]) -> None:
    rng, calls = stage.rng, list[tuple[Call, list[Command]]]()
    faults = [name for name in ("cancel", "disconnect", "advance", "choke", "close") if rng.random() < 0.5]
    await stage.warm_up()
    stage.redirect_rate = rng.choice([0, 0.2])
    for step in rng.choices([*["call", "execute", "reply", "spin"] * 4, *faults], k=250):
        link = rng.choice(stage.open_links or stage.links)
        match step:
            case "call":
                tokens = [b"<%d.%d>" % (len(calls), part) for part in range(rng.choice([1, 1, 1, 2, 3]))]
                commands = [(rng.choice([b"GETSET", b"HGET"]), token, token) for token in tokens]
                calls.append((stage.start(send, stage.client, commands), commands))
            case "execute":
                link.execute(rng.choice([1, 3, 100]))
            case "reply":
                link.reply(rng.choice([1, 7, 30, 1000]))
            case "spin":
                await stage.spin(rng.choice([1, 1, 3]))
            case "cancel":
                for call in rng.sample(stage.running, min(len(stage.running), rng.choice([1, 1, 5]))):
                    call.cancel()
            case "disconnect":
                link.disconnect()
            case "advance":
                stage.advance(rng.uniform(0, TIMEOUT_S))
            case "choke":
                link.room = rng.choice([0, 10, 60, 200])
            case "close":
                await stage.client.aclose()
    await stage.settle()
    for link in stage.links:  # A node also runs what it has received before a connection closed.
        link.execute()
    for call, commands in calls:
        outcomes = call.outcome if isinstance(call.outcome, list) else [call.outcome] * len(commands)
        for command, outcome in zip(commands, outcomes, strict=True):
            seen.add(check_outcome(stage, command, outcome, is_alone=len(commands) == 1))
            if isinstance(outcome, Exception) and "disconnect" not in faults:
                assert call.ended_s - call.started_s >= TIMEOUT_S, f"a neighbor has caused {outcome!r}"


def check_outcome(stage: Stage, command: Command, outcome: Any, *, is_alone: bool) -> str:
    """Compare what a caller was told with what the nodes got, and return the kind of outcome."""
    name, _, token = command
    runs = stage.runs[token]
    assert runs <= (1 if name == b"GETSET" else 2)
    if not isinstance(outcome, Exception):
        assert outcome is None or (outcome == token and runs)
        return "answered" if outcome else f"cancelled after {min(runs, 1)} runs"
    assert isinstance(outcome, UnansweredError | redis.exceptions.AskError)
    if not getattr(outcome, "maybe_applied", False):
        assert name == b"HGET" or not runs, repr(outcome)
        return "failed"
    if is_alone and not runs and not stage.redirects[token]:
        payload = encode_command(command)
        beginnings = tuple(payload[:size] for size in range(1, len(payload)))
        assert any(b"".join(link.writes).endswith(beginnings) for link in stage.links), "it was never sent"
    return type(outcome).__name__


@KINDS
@pytest.mark.parametrize(
    "seeds",
    [
        range(25),
        pytest.param(range(25, 300), marks=pytest.mark.exhaustive),
        pytest.param(range(300, 5000), marks=pytest.mark.long),
    ],
    ids=str,
)
def test_each_call_gets_its_own_outcome_in_any_schedule(
    kind: str, seeds: range, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = set[str]()
    for seed in seeds:
        print("seed", seed)
        monkeypatch.setattr(multiplexer, "WINDOW_MIN", 2)
        monkeypatch.setattr(multiplexer, "WINDOW_REPLY_BYTES", [50, 10_000][seed % 2])
        monkeypatch.setattr(multiplexer, "WRITE_BYTES", [100, 10_000, 10_000][seed % 3])
        options = {"socket_timeout": TIMEOUT_S, "health_check_interval": int(seed % 5 == 0), "backoff_max_ms": 8}
        Stage(kind, seed, **options).run(partial(run_schedule, seen=seen))
    assert len(seen) == 6, seen


@staged()
async def test_concurrent_calls_go_out_in_one_write(stage: Stage) -> None:
    link = await stage.warm_up()
    for expected in ([1, 49], [50], [50]):  # The first call cannot know that it is not alone.
        for number in range(50):
            stage.start(stage.client.hget, "b", number)
        await stage.spin()
        await stage.settle()
        assert [write.count(b"HGET") for write in link.writes] == expected
        link.writes.clear()
    assert stage.links == [link]


@staged()
async def test_first_calls_open_one_connection_per_node(stage: Stage) -> None:
    await stage.settle(*(stage.start(stage.client.hget, number, number) for number in range(20)))
    assert sorted(link.port for link in stage.links) == [1, 2]


@staged(cache_config=CacheConfig())
async def test_first_cached_reads_open_one_connection_for_invalidations(stage: Stage) -> None:
    await stage.settle(*(stage.start(stage.client.hget, "b", number) for number in range(20)))
    assert len(stage.links) == 2


@staged(auto_pipelining=False)
async def test_calls_share_nothing_if_that_is_turned_off(stage: Stage) -> None:
    await stage.warm_up()
    await stage.settle(*(stage.start(stage.client.hget, "b", number) for number in range(5)))
    assert len(stage.links) == 5


@staged()
async def test_callers_wait_while_the_queue_is_full(stage: Stage) -> None:
    link = await stage.warm_up()
    calls = [stage.start(stage.client.getset, "b", number) for number in range(multiplexer.WINDOW_AFTER_IDLE_MAX + 10)]
    await stage.spin()
    link.execute()
    waiting = [number for number in range(len(calls)) if not stage.runs[b"%d" % number]]
    assert len(waiting) == 10
    calls[waiting[0]].cancel()
    await stage.settle()
    assert [number for number, call in enumerate(calls) if call.outcome != b"%d" % number] == waiting[:1]
    assert not stage.runs[b"%d" % waiting[0]]


@staged()
async def test_window_follows_the_size_of_the_replies(stage: Stage) -> None:
    link = await stage.warm_up()
    with patch.object(multiplexer, "WINDOW_REPLY_BYTES", 4000):
        for size, expected in [(1, [1, 127, 172]), (192, [128, *[20] * 8, 12])]:
            for _ in range(300):
                stage.start(stage.client.hget, "b", "x" * size)
            await stage.spin()
            await stage.settle()
            assert [write.count(b"HGET") for write in link.writes] == expected
            link.writes.clear()


@staged(socket_timeout=None)
async def test_silent_connection_is_replaced_although_every_caller_gives_up_early(stage: Stage) -> None:
    link = await stage.warm_up()
    for _ in range(3):
        previous, call = stage.calls[-1], stage.start(stage.client.getset, "b", "v")
        await stage.spin()
        previous.cancel()
        await stage.spin()
        stage.advance(1.01 if len(stage.links) == 1 else 0)
    await stage.settle(frozen=link)
    assert call.outcome == b"v"


@staged(socket_timeout=TIMEOUT_S)
async def test_reply_that_arrived_while_the_loop_was_blocked_is_no_timeout(stage: Stage) -> None:
    link, call = await stage.warm_up(), stage.start(stage.client.getset, "b", "v")
    await stage.spin()
    link.execute()
    link.reply()
    stage.advance(2 * TIMEOUT_S)
    await stage.settle()
    assert call.outcome == b"v"


@staged()
async def test_commands_that_could_hold_up_others_have_their_own_connections(stage: Stage) -> None:
    link = await stage.warm_up()
    commands = ["BLPOP b 0", "XREAD BLOCK 5 STREAMS b $", "CLIENT UNPAUSE", "SET b " + "x" * 2**20]
    await stage.settle(*(stage.start(stage.client.execute_command, *command.split()) for command in commands))
    assert not link.writes


@staged()
async def test_wait_fails_if_a_connection_with_unconfirmed_writes_closes(stage: Stage) -> None:
    stage.lag_s = 1000
    await stage.settle(stage.start(stage.client.getset, "b", "v"))
    call = stage.start(stage.client.pipeline().wait(1, 1000).getset("b", "after").execute)
    await stage.settle(stage.start(stage.spin, 200))
    assert not stage.runs[b"after"]
    await stage.client.aclose()
    await stage.settle()
    assert isinstance(call.outcome, UnansweredError)


@staged()
async def test_wait_after_a_write_in_its_pipeline_needs_no_shared_connection(stage: Stage) -> None:
    link = await stage.warm_up()
    await stage.settle(call := stage.start(stage.client.pipeline().getset("b", "v").wait(1, 1000).execute))
    assert call.outcome == [b"v", 1]
    assert b"WAIT" not in b"".join(link.writes)


async def run_waits(stage: Stage) -> None:
    rng, client = stage.rng, stage.client
    stage.lag_s = rng.choice([0.01, 0.2, 1000])

    async def write_and_wait(token: bytes) -> None:
        started_s = stage.now_s
        await client.getset("b", token)
        assert stage.now_s - started_s < 0.1, "a WAIT has held up the write"
        timeout_ms = rng.choice([100, 1000, 1000] if stage.lag_s != 0.2 else [1000])
        async with client.pipeline() as pipe:
            match rng.choice(["call", "pipeline", "watch"]):
                case "call":
                    count = await client.wait(1, timeout_ms)
                case "pipeline":
                    (count,) = await pipe.wait(1, timeout_ms).execute()
                case "watch":
                    await pipe.watch("b")
                    count = await pipe.wait(1, timeout_ms)
        assert not count or stage.now_s >= stage.replicated_s[token]
        assert count or stage.lag_s > 1 or timeout_ms == 100
        assert stage.now_s - started_s < timeout_ms / 1000 + 0.5

    await stage.warm_up()
    for number in range(20):
        stage.start(write_and_wait, b"%d" % number)
        await stage.settle(stage.start(stage.spin, rng.choice([0, 5, 50])))
        if stage.running and rng.random() < 0.3:
            stage.running[0].cancel()
    await stage.settle()
    assert not [call.outcome for call in stage.calls if isinstance(call.outcome, Exception)]


@KINDS
@pytest.mark.parametrize("seeds", [range(6), pytest.param(range(6, 40), marks=pytest.mark.exhaustive)], ids=str)
def test_wait_covers_the_callers_write_and_holds_up_no_other_call(kind: str, seeds: range) -> None:
    for seed in seeds:
        print("seed", seed)
        Stage(kind, seed).run(run_waits)
