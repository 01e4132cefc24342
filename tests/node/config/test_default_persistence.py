"""A server has an AOF with `appendfsync always`, unless its configuration chooses its persistence."""

from pathlib import Path

import pytest
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.config.rewrite import rewrite

from .test_config import load

SAVE = "3600 1 300 100 60 10000"
CASES = {
    "": (SAVE, "yes", "always"),
    "cluster-enabled yes": (SAVE, "yes", "always"),
    "replicaof 127.0.0.1 1": (SAVE, "yes", "always"),
    "appendfsync everysec": (SAVE, "yes", "everysec"),
    "appendonly yes": (SAVE, "yes", "everysec"),
    "APPENDONLY no": (SAVE, "no", "everysec"),
    "save 60 1": ("60 1", "no", "everysec"),
    "save ''": ("", "no", "everysec"),
    "cluster-witness yes": (SAVE, "no", "everysec"),
    "gateway-nodes 127.0.0.1:1": (SAVE, "no", "everysec"),
}


def persistence(config: Config) -> tuple[str, ...]:
    return tuple(map(config.text, ("save", "appendonly", "appendfsync")))


def test_server_without_arguments_has_the_aof() -> None:
    (config := Config()).load_args([])
    assert persistence(config) == CASES[""]


def test_sentinel_has_no_aof(tmp_path: Path) -> None:
    assert not load(tmp_path, "", "--sentinel").appendonly


@pytest.mark.parametrize("line", CASES)
def test_file_include_and_arguments_follow_one_rule(tmp_path: Path, line: str) -> None:
    (included := tmp_path / "included.conf").write_text(line)
    arguments = f"--{line}".replace("''", "").split(" ") if line else []
    assert persistence(load(tmp_path, line)) == CASES[line]
    assert persistence(load(tmp_path, f"include {included}")) == CASES[line]
    assert persistence(load(tmp_path, "", *arguments)) == CASES[line]


def test_quoted_name_counts_as_given(tmp_path: Path) -> None:
    assert not load(tmp_path, '"appendonly" no').appendonly


@pytest.mark.parametrize("line", [line for line in CASES if not line.startswith("gateway")])
@pytest.mark.parametrize("is_included", [False, True])
@pytest.mark.parametrize(
    "change",
    [{}, {"save": ""}, {"save": "5 5"}, {"appendonly": "no"}, {"appendonly": "yes"}, {"appendfsync": "everysec"}],
    ids=str,
)
def test_rewrite_keeps_the_settings(tmp_path: Path, line: str, is_included: bool, change: dict[str, str]) -> None:
    (included := tmp_path / "included.conf").write_text(line)
    config = load(tmp_path, f"include {included}" if is_included else line)
    config.set(change)
    for _ in range(2):
        rewrite(config, config.path)
        before, config = persistence(config), load(tmp_path, (tmp_path / "redis.conf").read_text())
        assert persistence(config) == before
