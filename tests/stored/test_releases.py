"""The files that earlier releases have written open whole. `generate` adds those of a release."""

import json
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from zlib import crc32

import pytest
import redis
from pyredis_cluster import EmbeddedServer
from pyredis_cluster.local.launcher import LaunchedCluster

from tests.cluster.cli.test_cli import succeed
from tests.support.processes import free_ports, wait_until

from .generate import RELEASES
from .samples import FIRST_PORT, PASSWORD, SETTING, TAGS, check, connect

SAMPLES = {path.parent.name: json.loads(path.read_text()) for path in sorted(RELEASES.glob("*/samples.json"))}
NODES_MAX = 6
PORT_OFFSETS = 0, 500, 10_000
"""Those of a node's client, gateway and bus ports."""

Copy = Callable[[str, str], LaunchedCluster]


def releases_with(store: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("release", [name for name in SAMPLES if store in SAMPLES[name]])


def change_ports(directory: Path, first: int) -> None:
    """Move a stopped cluster to other ports."""
    ports = {str(FIRST_PORT + n + by): str(first + n + by) for n in range(NODES_MAX) for by in PORT_OFFSETS}

    def change(text: str) -> str:
        return re.sub(r"\b\d{5}\b", lambda found: ports.get(found[0], found[0]), text)

    for path in (directory / "cluster.json", *directory.glob("*/*.conf")):
        text, has_checksum, _ = change(path.read_text()).partition(" checksum ")
        path.write_text(f"{text} checksum {crc32(text.encode()):08x}\n" if has_checksum else text)
    for path in sorted(directory.rglob("*[0-9]"), reverse=True):
        path.rename(path.with_name(change(path.name)))


@pytest.fixture
def copy(tmp_path: Path, starts_processes: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Copy]:
    """Return a function that copies a release's local cluster, and gives it free ports."""
    directory = tmp_path / "copy"
    monkeypatch.setenv("PYREDIS_CLUSTER_PASSWORD", PASSWORD)

    def copy(release: str, store: str) -> LaunchedCluster:
        shutil.copytree(RELEASES / release / store, directory)
        change_ports(directory, free_ports(NODES_MAX))
        for path in directory.rglob("*.aof"):  # Git keeps no times, by which the earliest files are compared.
            path.touch()
        return LaunchedCluster.load(directory)

    yield copy
    for log in directory.glob("*/node.log"):  # pytest shows this output if the test fails.
        print(log, log.read_text(), sep="\n")
    LaunchedCluster.load(directory).destroy()


def run(cluster: LaunchedCluster, *args: str | Path) -> None:
    succeed(*args, "--dir", cluster.directory)


def list_primaries(cluster: LaunchedCluster) -> list[Path]:
    return sorted(path.parent for path in cluster.directory.glob("*/nodes.conf") if "myself,master" in path.read_text())


def check_cluster(cluster: LaunchedCluster, names: list[str], tags: tuple[str, ...] = TAGS) -> None:
    with connect(cluster.nodes[0].gateway_port) as call:
        check(call, names, tags)
    wait_until(lambda: len(read_digests(cluster)) == len(list_primaries(cluster)), "the replicas have the same data")


def read_digests(cluster: LaunchedCluster) -> set[str]:
    digests = set()
    for node in cluster.nodes:
        with connect(node.port) as call:
            digests.add(call("DEBUG DIGEST"))
    return digests


def check_users_and_settings(port: int) -> None:
    with connect(port) as call:
        assert call(f"CONFIG GET {SETTING[0]}") == [*SETTING]
        assert call("ACL DRYRUN app SET app:1 x") == call("ACL DRYRUN app GET app:1") == "OK"
        for forbidden in ("GET other", "STRLEN app:1", "DEL app:1"):
            assert "no permissions" in call(f"ACL DRYRUN app {forbidden}")
        assert call("AUTH app app-password") == "OK"
    with pytest.raises(redis.AuthenticationError), connect(port, None) as call:
        call("DBSIZE")


@pytest.mark.headline
@releases_with("cluster")
def test_cluster_starts_whole_and_its_backup_is_restored(copy: Copy, release: str) -> None:
    cluster, names = copy(release, "cluster"), SAMPLES[release]["cluster"]
    shutil.rmtree(list_primaries(cluster)[-1] / "appendonlydir")  # One shard starts from its RDB file.
    run(cluster, "start")
    check_cluster(cluster, names)
    for node in cluster.nodes:
        check_users_and_settings(node.port)
        with connect(node.port) as call:
            assert call("CONFIG GET cluster-durability")[1] == "async" and "durability:async" in call("INFO cluster")

    with connect(cluster.nodes[0].gateway_port) as call:
        assert call("FLUSHALL") == call("FUNCTION FLUSH") == "OK"
    run(cluster, "restore", RELEASES / release / "backup")
    check_cluster(cluster, names)


@pytest.mark.exhaustive
@releases_with("cluster")
@pytest.mark.parametrize("lost", ["the AOFs", "the primaries' data", "the replicas' data"])
def test_cluster_starts_whole_from_the_remaining_files_and_restarts(copy: Copy, release: str, lost: str) -> None:
    cluster = copy(release, "cluster")
    primaries = list_primaries(cluster)
    for directory in (cluster.node_directory(node.port) for node in cluster.nodes):
        if lost == "the AOFs" or (directory in primaries) == (lost == "the primaries' data"):
            shutil.rmtree(directory / "appendonlydir")
            if lost != "the AOFs":
                (directory / "dump.rdb").unlink()
    for command in ("start", "restart"):
        run(cluster, command)
        check_cluster(cluster, SAMPLES[release]["cluster"])
        for node in cluster.nodes:
            check_users_and_settings(node.port)
    run(cluster, "check")


@pytest.mark.headline
@releases_with("sync")
def test_cluster_stays_in_sync_mode(copy: Copy, release: str) -> None:
    cluster = copy(release, "sync")
    run(cluster, "start")
    check_cluster(cluster, SAMPLES[release]["sync"], TAGS[:1])
    with connect(cluster.nodes[0].gateway_port) as call:
        assert call("CONFIG GET cluster-durability")[1] == "sync"
        assert call("SET new 1") == "OK"


@pytest.mark.headline
@releases_with("sentinel")
def test_sentinels_remember_their_failover(copy: Copy, release: str) -> None:
    group = copy(release, "sentinel")
    run(group, "start")
    named = set()
    for address in group.sentinel_addresses:
        with connect(address.port) as call:
            named.add(int(call("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")[1]))
    [primary] = named
    assert primary != group.nodes[0].port
    with connect(primary) as call:
        assert call("SET new 1") == "OK"
        assert call("WAIT 2 0") == 2
    for node in group.nodes[:3]:
        with connect(node.port) as call:
            check(call, SAMPLES[release]["sentinel"], TAGS[:1])


@pytest.mark.headline
@releases_with("embedded")
def test_embedded_store_opens_whole(release: str, tmp_path: Path) -> None:
    directory = shutil.copytree(RELEASES / release / "embedded", tmp_path / "store")
    with EmbeddedServer(directory) as server, connect(server.socket_path, None) as call:
        check(call, SAMPLES[release]["embedded"])
        assert call(f"CONFIG GET {SETTING[0]}") == [*SETTING]
