"""Unsupported directives are rejected if ignoring them is unsafe, and logged otherwise."""

from pathlib import Path

import pytest
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.config.kinds import Flags
from pyredis_cluster.node.config.table import DIRECTIVES
from pyredis_cluster.node.protocol.errors import CommandError

REJECTED, HARMLESS = next(
    (each.name, str(each.default)) for each in DIRECTIVES if Flags.REJECTED in each.flags and type(each.default) is int
)
IGNORED = next(each.name for each in DIRECTIVES if Flags.IGNORED in each.flags and each.default is True)
"""One example of each kind, taken from the table because the set of unsupported directives changes."""


def load(tmp_path: Path, text: str, *args: str) -> Config:
    path = tmp_path / "redis.conf"
    path.write_text(text)
    config = Config()
    config.load_args([str(path), *args])
    return config


def test_startup_fails_with_directive_name_and_line(tmp_path: Path) -> None:
    line = f"{REJECTED} 7"
    with pytest.raises(ConfigFileError) as caught:
        load(tmp_path, f"port 7000\n{line}\ntimeout 1\n")
    text = str(caught.value)
    assert f"at line 2\n>>> '{line}'\n" in text
    assert f"ignore-warnings {line.split()[0]}" in text


def test_default_value_is_accepted_even_as_an_override(tmp_path: Path) -> None:
    assert load(tmp_path, f"{REJECTED} {HARMLESS}\n").text(REJECTED) == HARMLESS
    load(tmp_path, f"{REJECTED} 7\n", f"--{REJECTED}", HARMLESS)


def test_ignore_warnings_allows_startup(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    config = load(tmp_path, f"{REJECTED} 7\n", "--ignore-warnings", REJECTED)
    config.warn_of_ignored()
    assert REJECTED in caplog.text


def test_config_set_rejects_it_too_and_changes_nothing() -> None:
    config = Config()
    with pytest.raises(CommandError, match=f"possibly related to argument '{REJECTED}'"):
        config.set({"timeout": "5", REJECTED: "7"})
    assert config.timeout == 0
    assert config.text(REJECTED) == HARMLESS
    config.set({REJECTED: HARMLESS})
    config.set({"ignore-warnings": REJECTED, REJECTED: "7"})
    assert config.text(REJECTED) == "7"


def test_ignored_directive_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    config = Config()
    config.warn_of_ignored()
    config.set({"timeout": "5"})
    assert not caplog.records
    for value in ("no", "yes", "no"):
        config.set({IGNORED: value})
    assert [IGNORED in record.getMessage() for record in caplog.records] == [True]


@pytest.mark.parametrize(
    ("name", "stock", "other"),
    [
        ("rdb-version-check", "strict", "relaxed"),
        ("ts-duplicate-policy", "block", "last"),
        ("bf-error-rate", "0.01", "0.001"),
    ],
)
def test_stock_line_for_a_missing_feature_loads_only_unchanged(
    tmp_path: Path, name: str, stock: str, other: str
) -> None:
    assert load(tmp_path, f"{name} {stock}\n").text(name) == stock
    with pytest.raises(ConfigFileError, match=f"'{name}' is not supported"):
        load(tmp_path, f"{name} {other}\n")


@pytest.mark.parametrize(
    "line",
    [
        *("search-workers 4", "search-fork-gc-run-interval 60", "search.reader-threads 8", "ts-num-threads 2"),
        *("dual-channel-replication-enabled yes", "array-slice-size 1024", "tls-session-cache-size 5000"),
    ],
)
def test_tuning_that_changes_no_result_loads_with_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, line: str
) -> None:
    load(tmp_path, line).warn_of_ignored()
    assert caplog.text.endswith(f": {line.split()[0]}\n")


def test_tuning_of_newer_servers_is_logged_and_valkeys_stays_out_of_config_get(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = load(tmp_path, "rdma-rx-size 4096\nlookahead 32\nprefetch-batch-max-size 16\n")
    config.warn_of_ignored()
    assert caplog.text.endswith(": lookahead, rdma-rx-size\n")
    assert "rdma-rx-size" not in config.get("*")


@pytest.mark.parametrize("line", ["cluster-announce-client-ipv4 192.0.2.1", "log-format json"])
def test_feature_of_newer_servers_is_rejected_with_a_remedy(tmp_path: Path, line: str) -> None:
    with pytest.raises(ConfigFileError, match=f"ignore-warnings {line.split()[0]}"):
        load(tmp_path, line)


@pytest.mark.parametrize(("alias", "name"), [("primaryauth", "masterauth"), ("primaryuser", "masteruser")])
def test_newer_name_is_an_alias_that_patterns_do_not_match(tmp_path: Path, alias: str, name: str) -> None:
    config = load(tmp_path, f"{alias} 0\n")
    assert config.get(alias, name) == {alias: "0", name: "0"}
    assert alias not in config.get("*")


@pytest.mark.parametrize("line", ["requirepas hunter2", "requirepass\thunter2 x"])
def test_error_in_a_mistyped_line_hides_the_password(tmp_path: Path, line: str) -> None:
    with pytest.raises(ConfigFileError, match=r"'requirepass? \(redacted\)'"):
        load(tmp_path, line)


def test_error_in_a_primaryauth_line_hides_the_password(tmp_path: Path) -> None:
    with pytest.raises(ConfigFileError, match=r"'primaryauth \(redacted\)'"):
        load(tmp_path, "primaryauth two words\n")
