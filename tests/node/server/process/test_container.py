"""The defaults of `maxmemory` and `maxmemory-clients` keep a node within the memory limit of its cgroup."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.cluster.catalog.model import SETTING, Catalog, Entry
from pyredis_cluster.node.cluster.catalog.settings import SharedSettings
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.config.rewrite import rewrite
from pyredis_cluster.node.host import platform
from pyredis_cluster.node.host.platform import _linux
from pyredis_cluster.node.server.process import container

from tests.support.processes import Processes, ServerProcess, wait_until

MB = 1 << 20


@pytest.mark.parametrize(
    ("cgroups", "files"),
    [
        ("0::/", {"memory.max": "200"}),
        ("0::/system.slice/a.service", {"system.slice/a.service/memory.max": "200", "system.slice/memory.max": "max"}),
        ("0::/system.slice/a.service", {"system.slice/a.service/memory.max": "300", "system.slice/memory.max": "200"}),
        (
            "5:cpu:/b\n4:memory:/a\n0::/",
            {"memory/a/memory.limit_in_bytes": "200", "memory/b/memory.limit_in_bytes": "1"},
        ),
        ("4:memory:/docker/abc", {"memory/memory.limit_in_bytes": "200"}),
    ],
    ids=["container", "MemoryMax", "slice", "v1", "v1 container"],
)
def test_lowest_limit_of_the_cgroup_and_its_ancestors_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cgroups: str, files: dict[str, str]
) -> None:
    for name, text in {**files, "list": cgroups}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    monkeypatch.setattr(_linux, "_CGROUP_LIST", str(tmp_path / "list"))
    monkeypatch.setattr(_linux, "_CGROUP_MOUNT", str(tmp_path))
    assert min(_linux.read_memory_limits()) == 200


def test_defaults_follow_a_resize_but_chosen_values_do_not(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def resize(*limits_mb: int) -> list[int]:
        monkeypatch.setattr(platform, "read_memory_limits", lambda: [each * MB for each in limits_mb])
        container.ContainerLimits(node.server.config)
        return [int(node.ask("CONFIG", "GET", name)[1]) // MB for name in container.DIVISORS]

    def rewritten() -> str:
        rewrite(node.server.config, path := Path("redis.conf"))
        return path.read_text()

    assert resize(200) == [52, 13, 13]
    assert resize(1024) == [464, 116, 116]
    assert "maxmemory" not in rewritten()
    node.ask("CONFIG", "SET", "maxmemory", 0)
    assert resize(200) == [0, 13, 13]
    assert "maxmemory 0\n" in rewritten()
    node.ask("CONFIG", "SET", "maxmemory", "auto")
    assert resize(200) == [52, 13, 13]
    assert "maxmemory" not in rewritten()
    assert resize() == resize(1 << 40) == [0, 0, 256]


def test_default_returns_when_the_catalog_drops_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platform, "read_memory_limits", lambda: [200 * MB])
    limits = container.ContainerLimits(config := Config())
    settings = SharedSettings(config, Catalog(entries={(SETTING, "maxmemory"): Entry(version=1, value=b"5mb")}))
    limits.cron()
    assert config.maxmemory == 5 * MB
    monkeypatch.setattr(platform, "read_memory_limits", lambda: [1024 * MB])
    settings.apply(Catalog(), is_loading=False)
    container.ContainerLimits(config)
    assert config.maxmemory == 464 * MB


def start_limited(processes: Processes, limit_mb: int, **options: str) -> ServerProcess:
    """Start a node that reads this limit. The kernel does not enforce it, so a test checks the peak instead."""
    code = (
        f"from pyredis_cluster.node.host import platform; platform.read_memory_limits = lambda: [{limit_mb * MB}]\n"
        "from pyredis_cluster.node.__main__ import run; run()"
    )
    return processes._start("node", [sys.executable, "-c", code], options)


def read_peak_mb(node: ServerProcess) -> int:
    return int(Path(f"/proc/{node.process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


def fill(node: ServerProcess) -> int:
    """Write until the node is full, and return the number of keys."""
    with node.connect() as link, pytest.raises(ResponseError, match="OOM"):
        for count in range(2000):
            link.call("SET", count, bytes(MB // 2))
    return count


def test_full_node_rejects_writes_within_its_limit_and_evicts_nothing(processes: Processes) -> None:
    node = start_limited(processes, 200)
    assert fill(node) == node.call("DBSIZE") > 80
    assert read_peak_mb(node) < 200


def test_large_dump_or_script_fails_within_the_limit(processes: Processes) -> None:
    node = start_limited(processes, 200)
    for first in range(0, 4000, 100):
        node.call("HSET", "big", *(word for field in range(first, first + 100) for word in (field, os.urandom(10_000))))
    for command in ("DUMP big", "EVAL return#cjson.encode(redis.call('HGETALL','big')) 0"):
        with pytest.raises(ResponseError, match=r"larger than|memory"):
            node.call(*command.split(" "))
    with pytest.raises(ResponseError, match="memory"):
        node.call("EVAL", "local t = {} for i = 1, 300 do t[i] = string.rep('x', 1e6) .. i end", 0)
    assert read_peak_mb(node) < 200


@pytest.mark.exhaustive
@pytest.mark.parametrize("request_mb", [100, 450])
@pytest.mark.parametrize("is_pipeline", [False, True])
def test_slow_readers_keep_a_full_node_within_the_charts_limits(
    processes: Processes, is_pipeline: bool, request_mb: int
) -> None:
    node = start_limited(processes, 1024, maxmemory="512mb")
    keys, count = fill(node), 2 * request_mb
    request = encode_command([b"GET", b"0"]) * count if is_pipeline else encode_command([b"MGET", *[b"0"] * count])
    with ExitStack() as stack:
        readers = [stack.enter_context(socket.create_connection((node.host, node.port))) for _ in range(8)]
        for reader in readers:
            reader.sendall(request)
        stats = lambda: node.info("stats")  # noqa: E731
        wait_until(lambda: int(stats()["evicted_clients"]) + int(stats()["total_error_replies"]) > 7, "all are served")
    assert read_peak_mb(node) < 1024
    assert node.call("DBSIZE") == keys


@pytest.mark.exhaustive
@pytest.mark.parametrize("write", ["RPUSH big", "APPEND big", "XADD big * field"])
def test_value_beyond_the_clients_share_is_restored_compared_and_popped(processes, tmp_path, write):
    node, element = start_limited(processes, 256, dir=str(tmp_path)), os.urandom(MB // 2)
    for _ in range(50):
        node.call(*write.split(), element)
    node.call("SAVE")
    snapshot = (tmp_path / "dump.rdb").rename(tmp_path / "saved.rdb")
    node.call("FLUSHALL")
    for tool in ("import", "diff"):
        arguments = tool, snapshot, "--cluster", f"{node.host}:{node.port}"
        subprocess.run([sys.executable, "-m", "pyredis_cluster", *arguments], check=True)
    if write.startswith("RPUSH"):
        assert node.call("LPOP", "big", 50) == [element] * 50
    assert read_peak_mb(node) < 256
