"""Function libraries transfer between nodes and redis-server through RDB files, replication and FUNCTION DUMP."""

import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.processes import wait_until

if TYPE_CHECKING:
    from tests.support.processes import Processes, ServerProcess

pytestmark = pytest.mark.requires("redis-8")

CODE = "#!lua name=greetings\nredis.register_function('greet', function(keys) return 'hello ' .. keys[1] end)"
ORDERS = [("node", "redis"), ("redis", "node")]


def started(processes: Processes, kind: str) -> ServerProcess:
    server: ServerProcess = getattr(processes, kind)()
    return server


@pytest.mark.parametrize(("source", "target"), ORDERS)
def test_functions_load_from_rdb_file(processes: Processes, source: str, target: str) -> None:
    first, second = started(processes, source), started(processes, target)
    first.call("FUNCTION", "LOAD", CODE)
    first.call("SAVE")
    second.kill()
    shutil.copy(first.directory / "dump.rdb", second.directory)
    second.start()
    assert second.call("FCALL", "greet", 1, "you") == b"hello you"


@pytest.mark.parametrize(("source", "target"), ORDERS)
def test_functions_are_replicated(processes: Processes, source: str, target: str) -> None:
    primary, replica = started(processes, source), started(processes, target)
    primary.call("FUNCTION", "LOAD", CODE)
    replica.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: len(replica.call("FUNCTION", "LIST")) == 1, "the snapshot brought the library")
    primary.call("FUNCTION", "LOAD", CODE.replace("greet", "meet"))
    wait_until(lambda: len(replica.call("FUNCTION", "LIST")) == 2, "the stream brought the other one")
    primary.call("FUNCTION", "FLUSH")
    wait_until(lambda: replica.call("FUNCTION", "LIST") == [], "the stream took both away")


@pytest.mark.parametrize(("source", "target"), ORDERS)
def test_function_restore_accepts_dump_payload(processes: Processes, source: str, target: str) -> None:
    first, second = started(processes, source), started(processes, target)
    first.call("FUNCTION", "LOAD", CODE)
    second.call("FUNCTION", "RESTORE", first.call("FUNCTION", "DUMP"))
    assert second.call("FCALL", "greet", 1, "you") == b"hello you"


@pytest.mark.requires("redis-cli")
def test_redis_cli_functions_rdb_fetches_functions_without_keys(processes: Processes, tmp_path: Path) -> None:
    node, redis = processes.node(), processes.redis_8()
    node.call("SET", "k", "v")
    node.call("FUNCTION", "LOAD", CODE)
    command = ["redis-cli", "-p", str(node.port), "--functions-rdb", str(tmp_path / "functions.rdb")]
    subprocess.run(command, check=True, timeout=20, stdout=subprocess.DEVNULL)
    redis.kill()
    shutil.copy(tmp_path / "functions.rdb", redis.directory / "dump.rdb")
    redis.start()
    assert redis.call("FCALL", "greet", 1, "you") == b"hello you"
    assert redis.call("DBSIZE") == 0
