"""Every registered value type and every module command works in the tools, including those of a third party."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.dashboard.values import PREVIEWS, REPLY_MAX_BYTES, SERIALIZED_MAX_BYTES
from pyredis_cluster.testing import LocalCluster

from tests.node.modules.conftest import SAMPLE
from tests.support.dashboard import Api, serve_dashboard
from tests.support.value_types import CREATE, GROW

SHOWN = {
    "ReJSON-RL": '{"field-7":"element-7"}',
    "PyBloom": "items inserted",
    "PyCuckoo": "items inserted",
    "PyCMS": "width",
    "PySuggest": "(integer) 1",
    "PyTDigest": "Observations",
    "TSDB-TYPE": "7.5",
    "Tally": '"1"',
}
"""A part of the preview, for the types that show something other than their element."""


@pytest.fixture(scope="module")
def shared(starts_processes: None) -> Iterator[LocalCluster]:
    with LocalCluster(2, 0, modules=[SAMPLE]) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: LocalCluster) -> LocalCluster:
    run(shared, "call", "FLUSHALL")
    return shared


@pytest.fixture(scope="module")
def api(shared: LocalCluster) -> Iterator[Api]:
    with serve_dashboard("--cluster", shared.url, "--read-only") as api:
        yield api


def run(cluster: LocalCluster, name: str, *args: str, lines: str = "") -> str:
    result = CliRunner().invoke(cli, [name, "--cluster", cluster.url, *args], input=lines)
    assert result.exit_code == 0, result.output
    return result.output


def create_key(cluster: LocalCluster, kind: bytes) -> str:
    """Create a key with the name of its type."""
    key = kind.decode()
    for line in filter(None, (CREATE.get(kind), GROW[kind])):
        name, _, *args = line.format(n=7).split()
        run(cluster, "call", name, key, *args)
    return key


def test_every_bundled_type_has_its_own_preview() -> None:
    assert {kind.decode() for kind in GROW} - PREVIEWS.keys() == {"Tally"}


@pytest.mark.parametrize("kind", GROW)
def test_dashboard_finds_measures_and_shows_a_key(api: Api, cluster: LocalCluster, kind: bytes) -> None:
    key = create_key(cluster, kind)
    create_key(cluster, b"list" if kind == b"set" else b"set")
    found = api.call("key", key=key, database=0)
    assert SHOWN.get(key, "element-7") in str(found["value"])
    (row,) = [row for row in api.call("big-keys")["rows"] if row["key"] == f'"{key}"']
    assert min(found["size_bytes"], row["size_bytes"]) > 0  # They differ if the node packs the value in between.
    page = api.call("scan", cursor="0", pattern="*", type=found["type"], database=0)
    assert page["keys"] == [{"key": f'"{key}"', "type": found["type"], "ttl_ms": -1}]


def test_dashboard_shows_the_ttl_and_the_fields_of_a_hash(api: Api, cluster: LocalCluster) -> None:
    run(cluster, "open", "-n", "2", lines="HSET user name Ada\nEXPIRE user 1000")
    [row] = api.call("scan", cursor="0", pattern="*", database=2)["keys"]
    assert 0 < row["ttl_ms"] <= 1_000_000
    assert api.call("key", key="user", database=2)["value"] == [{"Field": '"name"', "Value": '"Ada"'}]


@pytest.mark.parametrize(
    ("command", "length", "shown"),
    [
        ('JSON.SET large $ "é\u202e{}"', 1 << 20, '"é\\u202exxx'),
        ("RPUSH large {}", REPLY_MAX_BYTES, "is larger than"),
        (f"TOPK.RESERVE large 1 {SERIALIZED_MAX_BYTES // 8} 1 0.9", 0, "too large"),
    ],
    ids=["truncated", "large reply", "large value"],
)
def test_large_value_is_truncated_or_explained(
    api: Api, cluster: LocalCluster, command: str, length: int, shown: str
) -> None:
    cluster.primary_for("large").call(*command.format("x" * length).split())
    value = api.call("key", key="large", database=0)["value"]
    assert shown in value and len(value) < 5000


def test_backup_restores_every_type(cluster: LocalCluster, tmp_path: Path) -> None:
    keys = [create_key(cluster, kind) for kind in GROW]
    saved = [cluster.primary_for(key).call("DUMP", key) for key in keys]
    run(cluster, "backup", str(tmp_path / "backup"))
    run(cluster, "call", "FLUSHALL")
    run(cluster, "restore", str(tmp_path / "backup"))
    assert [cluster.primary_for(key).call("DUMP", key) for key in keys] == saved


def test_console_and_help_know_every_module_command(api: Api, cluster: LocalCluster) -> None:
    entries = [entry for command in cluster.nodes[0].call("COMMAND") for entry in command[9] or [command]]
    flags = {entry[0].decode().upper().replace("|", " "): entry[2] for entry in entries if b"module" in entry[2]}
    assert {"JSON.GET", "TALLY.INCR", "SAMPLE.INFO SETTINGS"} < flags.keys()
    families = {name.partition(".")[0] for name in flags}
    help_text = run(cluster, "open", lines="".join(f"help {family}\n" for family in families))
    for name in flags:
        assert api.post("command", line=f"{name} key", database=0)[0] == (403 if b"write" in flags[name] else 200), name
        assert f"  {name} " in help_text
