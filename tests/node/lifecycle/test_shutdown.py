"""SHUTDOWN waits for replicas, within shutdown-timeout, and can be aborted."""

from __future__ import annotations

from typing import Any

import pytest
from pyredis_cluster.node.lifecycle.shutdown import Shutdown


@pytest.fixture
def lagging(node: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A node whose replicas lag until `node.caught_up` is True."""
    node.caught_up = False
    monkeypatch.setattr(Shutdown, "_replicas_have_all", lambda self: node.caught_up)
    return node


def ended(node: Any) -> bool:
    return bool(node.server._stop.is_set())


def cron(node: Any) -> None:
    node.server.shutdown._check()


@pytest.mark.parametrize("words", [b"SAVE NOSAVE", b"ABORT NOW", b"nosave abort", b"LATER"])
def test_words_that_do_not_go_together_are_a_syntax_error(node: Any, words: bytes) -> None:
    assert node.run(b"SHUTDOWN", *words.split()) == b"-ERR syntax error\r\n"
    assert not ended(node)


@pytest.mark.parametrize(("words", "saved"), [((), True), (("save",), True), (("nosave", "now"), False)])
def test_a_signal_ends_it_as_the_words_of_its_directive_say(
    node: Any, words: tuple[str, ...], saved: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    saves: list[bool | None] = []
    monkeypatch.setattr(node.server.persistence, "prepare_shutdown", lambda save: saves.append(save) or True)
    assert node.server.shutdown_on_signal(words)
    assert saves == [{(): None}.get(words, saved)]


def test_it_ends_when_the_replicas_have_all(lagging: Any) -> None:
    client = lagging.connect()
    assert lagging.run(b"SHUTDOWN", b"NOSAVE", client=client) == b""
    cron(lagging)
    assert not ended(lagging)
    lagging.caught_up = True
    cron(lagging)
    assert ended(lagging)


def test_writes_wait_meanwhile(lagging: Any) -> None:
    lagging.run(b"SHUTDOWN", b"NOSAVE", client=lagging.connect())
    assert lagging.run(b"SET", b"k", b"v") == b""
    assert lagging.client.blocked is not None


def test_it_ends_at_the_timeout(lagging: Any) -> None:
    lagging.run(b"SHUTDOWN", b"NOSAVE", client=lagging.connect())
    lagging.advance(lagging.server.config.shutdown_timeout * 1000)
    cron(lagging)
    assert ended(lagging)


def test_now_waits_for_nobody(lagging: Any) -> None:
    lagging.run(b"SHUTDOWN", b"NOSAVE", b"NOW")
    assert ended(lagging)


def test_abort_lets_the_node_go_on(lagging: Any) -> None:
    client = lagging.connect()
    lagging.run(b"SHUTDOWN", b"NOSAVE", client=client)
    assert lagging.run(b"SHUTDOWN", b"ABORT") == b"+OK\r\n"
    assert bytes(client.out) == b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n"
    assert lagging.run(b"SET", b"k", b"v") == b"+OK\r\n"
    cron(lagging)
    assert not ended(lagging)


def test_a_save_that_fails_after_the_wait_tells_the_client(lagging: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    client = lagging.connect()
    lagging.run(b"SHUTDOWN", client=client)
    monkeypatch.setattr(lagging.server.persistence, "prepare_shutdown", lambda save: False)
    lagging.caught_up = True
    cron(lagging)
    assert not ended(lagging)
    assert bytes(client.out) == b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n"
