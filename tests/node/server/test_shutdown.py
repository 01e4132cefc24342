"""SHUTDOWN waits for replicas, within shutdown-timeout, and can be aborted."""

from typing import Any

import pytest
from pyredis_cluster.node.server.shutdown import Shutdown, ShutdownOptions


@pytest.fixture
def lagging(node: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A node whose replicas lag until `node.caught_up` is True."""
    node.caught_up = False
    monkeypatch.setattr(Shutdown, "_is_ready", lambda self: node.caught_up)
    return node


def ended(node: Any) -> bool:
    return bool(node.server.state.is_stopping)


def cron(node: Any) -> None:
    node.server.shutdown.cron()


@pytest.mark.parametrize("words", [b"SAVE NOSAVE", b"ABORT NOW", b"nosave abort", b"LATER"])
def test_invalid_options_are_a_syntax_error(node: Any, words: bytes) -> None:
    assert node.run(b"SHUTDOWN", *words.split()) == b"-ERR syntax error\r\n"
    assert not ended(node)


@pytest.mark.parametrize(("words", "saved"), [((), True), (("save",), True), (("nosave", "now"), False)])
def test_signal_shuts_down_with_the_configured_options(
    node: Any, words: tuple[str, ...], saved: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    saves: list[bool | None] = []
    monkeypatch.setattr(node.server.persistence, "prepare_shutdown", lambda save: saves.append(save) or True)
    assert node.server.request_shutdown(ShutdownOptions.parse([*map(str.encode, words)], 0))
    assert saves == [{(): None}.get(words, saved)]


def test_shutdown_completes_when_replicas_catch_up(lagging: Any) -> None:
    client = lagging.connect()
    assert lagging.run(b"SHUTDOWN", b"NOSAVE", client=client) == b""
    cron(lagging)
    assert not ended(lagging)
    lagging.caught_up = True
    cron(lagging)
    assert ended(lagging)


def test_writes_block_during_shutdown(lagging: Any) -> None:
    lagging.run(b"SHUTDOWN", b"NOSAVE", client=lagging.connect())
    assert lagging.run(b"SET", b"k", b"v") == b""
    assert lagging.client.blocked is not None


def test_shutdown_completes_at_the_timeout(lagging: Any) -> None:
    lagging.run(b"SHUTDOWN", b"NOSAVE", client=lagging.connect())
    lagging.advance(lagging.server.config.shutdown_timeout * 1000)
    cron(lagging)
    assert ended(lagging)


def test_now_does_not_wait_for_replicas(lagging: Any) -> None:
    lagging.run(b"SHUTDOWN", b"NOSAVE", b"NOW")
    assert ended(lagging)


def test_abort_resumes_normal_operation(lagging: Any) -> None:
    client = lagging.connect()
    lagging.run(b"SHUTDOWN", b"NOSAVE", client=client)
    assert lagging.run(b"SHUTDOWN", b"ABORT") == b"+OK\r\n"
    assert bytes(client.out) == b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n"
    assert lagging.run(b"SET", b"k", b"v") == b"+OK\r\n"
    cron(lagging)
    assert not ended(lagging)


def test_failed_save_after_the_wait_returns_an_error(lagging: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    client = lagging.connect()
    lagging.run(b"SHUTDOWN", client=client)
    monkeypatch.setattr(lagging.server.persistence, "prepare_shutdown", lambda save: False)
    lagging.caught_up = True
    cron(lagging)
    assert not ended(lagging)
    assert bytes(client.out) == b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n"
