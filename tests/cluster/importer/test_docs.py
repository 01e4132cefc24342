"""The examples of docs/guides/importing.md."""

from pathlib import Path

import pytest
from pyredis_cluster.testing import LocalCluster

from tests.cluster.cli.test_cli import run
from tests.support.docs import Runner, blocks_for
from tests.support.processes import Certificates, Processes, ServerProcess

from .support import SOURCE_OPTIONS, command, contents, ports_of, url
from .test_copy import write
from .test_follow import StartImport

pytestmark = pytest.mark.requires("redis-8")

MOVE, ACL_RULES, WAY_BACK = (block.code for block in blocks_for(Runner.IMPORT))


def parse_commands(code: str, redis: ServerProcess) -> list[list[str]]:
    """Return the arguments of each `pyredis-cluster` command, with this server as the old host."""
    lines = code.replace("redis://old-host:6379", url(redis)).splitlines()
    return [line.partition("#")[0].split()[1:] for line in lines]


def test_move_and_way_back(
    processes: Processes,
    source: ServerProcess,
    target: LocalCluster,
    start_import: StartImport,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    monkeypatch.chdir(tmp_path)
    write(source, "MSET a 1 b 2")
    _create, (_, source_url, *options), diff, cutover = parse_commands(MOVE, source)
    follower = start_import(source_url, target, *options)
    follower.wait_until_following([source])
    assert "0 differences" in command(diff[0], target, *diff[1:])
    assert "Switch your clients now" in command(cutover[0], target, *cutover[1:])
    follower.wait_for_exit(1)
    source.call("CLIENT", "UNPAUSE")

    empty = processes.redis_8(**SOURCE_OPTIONS)
    backup, restore, diff = parse_commands(WAY_BACK, empty)
    command(backup[0], target, *backup[1:])
    assert run(*restore).exit_code == 0
    assert "2 keys compared, 0 differences" in command(diff[0], target, *diff[1:])
    assert contents(empty.port) == contents(*ports_of(target)) == contents(source.port)


def test_source_with_tls_and_the_documented_acl(
    processes: Processes, certificates: Certificates, target: LocalCluster
) -> None:
    directives = certificates.directives(**SOURCE_OPTIONS)
    source = processes.redis_8(**directives)
    write(source, "MSET a 1 b 2", ACL_RULES)
    files = "&".join(f"{name}={path}" for name, path in certificates.options().items() if name != "ssl")
    name = f"rediss://importer@127.0.0.1:{directives['tls_port']}?{files}"

    assert "refused AUTH" in command("import", target, name, "--source-password", "wrong", exit_code=1)
    assert "Switch your clients now" in command("import", target, name, "--source-password", "secret", "--cutover")
    assert "2 keys compared, 0 differences" in command("diff", target, name, "--source-password", "secret")
    source.call("CLIENT", "UNPAUSE")
