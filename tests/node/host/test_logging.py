"""Log format, levels and destinations."""

import logging
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.host.logging import PRIMARY, REPLICA, VERBOSE, set_role, user_data
from pyredis_cluster.node.protocol.errors import as_text
from pyredis_cluster.node.server.process.log_handlers import configure_logging

log = logging.getLogger("pyredis")


@pytest.fixture(autouse=True)
def _restored() -> Iterator[None]:
    handlers, level, propagate = log.handlers[:], log.level, log.propagate
    set_role(PRIMARY)
    yield
    configure_logging(Config())
    for handler in log.handlers[:]:
        log.removeHandler(handler)
        handler.close()
    log.handlers[:] = handlers
    log.setLevel(level)
    log.propagate = propagate
    set_role(PRIMARY)


def test_a_line_has_pid_role_time_and_level(tmp_path: Path) -> None:
    path = tmp_path / "node.log"
    configure_logging(Config(logfile=str(path), loglevel="debug"))
    log.debug("a")
    log.log(VERBOSE, "b")
    log.info("c %d", 3)
    set_role(REPLICA)
    log.warning("d")
    lines = path.read_text().splitlines()
    form = r"(\d+):([MSC]) \d\d \w{3} \d{4} \d\d:\d\d:\d\d\.\d{3} ([.*#-]) (.*)"
    matches = [re.fullmatch(form, line) for line in lines]
    pid = str(os.getpid())
    assert [match.groups() for match in matches if match] == [
        (pid, "M", ".", "a"),
        (pid, "M", "-", "b"),
        (pid, "M", "*", "c 3"),
        (pid, "S", "#", "d"),
    ]


def test_loglevel_filters_lines_and_can_be_changed(tmp_path: Path) -> None:
    path = tmp_path / "node.log"
    config = Config(logfile=str(path), loglevel="warning")
    configure_logging(config)
    log.info("unseen")
    config.set({"loglevel": "notice"})
    log.info("seen")
    config.set({"loglevel": "nothing"})
    log.critical("unseen")
    assert [line.rsplit(" ", 1)[1] for line in path.read_text().splitlines()] == ["seen"]


def test_log_file_is_recreated_after_rotation(tmp_path: Path) -> None:
    path = tmp_path / "node.log"
    configure_logging(Config(logfile=str(path)))
    log.warning("one")
    path.rename(tmp_path / "node.log.1")
    log.warning("two")
    assert path.read_text().endswith("two\n")


def test_without_a_log_file_lines_go_to_standard_output(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging(Config())
    log.warning("hello")
    assert capsys.readouterr().out.endswith("# hello\n")


def test_user_data_is_hidden_on_request(capsys: pytest.CaptureFixture[str]) -> None:
    config = Config()
    configure_logging(config)
    log.warning("key %s", user_data("card:7"))
    config.set({"hide-user-data-from-log": "yes"})
    log.warning("key %s", user_data("card:8"))
    assert re.findall(r"key (.*)", capsys.readouterr().out) == ["card:7", "*redacted*"]


def test_no_text_can_forge_a_line_or_control_a_terminal(node: Any, capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging(Config())
    text = bytes(range(256)) + "é\x85\x9b\u2028\u202e\n1:M forged".encode()
    node.ask("EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", 0, text)
    log.error("failed: %s", as_text(text), exc_info=ValueError(as_text(text)))
    lines = capsys.readouterr().out.splitlines()
    assert all(map(str.isprintable, lines))
    assert [line.endswith(r"é\x85\x9b\u2028\u202e\n1:M forged") for line in lines if line[0] != " "] == [True, True]


def test_error_for_a_renamed_auth_is_logged_without_the_password(node: Any, capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging(Config())
    node.server.table.rename(b"auth", b"login")
    log.warning("Unable to AUTH to MASTER: -%s", node.error("AUTH", "hunter2"))
    assert capsys.readouterr().out.endswith("ERR unknown command 'AUTH'\n")


def test_hiding_user_data_keeps_tracebacks_but_not_their_messages(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging(Config(hide_user_data_from_log="yes"))
    key = "card:7"
    with pytest.raises(KeyError) as caught:
        raise KeyError(key)
    log.error("failed", exc_info=ExceptionGroup(key, [caught.value]))
    text = capsys.readouterr().out
    assert "    raise KeyError(key)\n    KeyError: *redacted*" in text
    assert key not in text
