"""While the disk is full, writes are rejected, reads work, and no acknowledged write is lost."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError, TransportError
from pyredis_cluster.client.transport.connection import Connection

from tests.support.processes import ServerProcess, wait_until
from tests.support.requirements import report_missing

pytestmark = pytest.mark.requires("unshare", "nsenter", "mount")

DISK = "size=4m"
FILLER_BYTES = 3 << 20
VALUE_BYTES = 30_000


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[tuple[int, Path]]:
    """Yield (pid, path) for a small file system that is mounted only in that process's namespaces."""
    path = tmp_path / "disk"
    path.mkdir()
    mount = 'mount -t tmpfs -o "$1" tmpfs "$0" && echo mounted && exec cat'
    command = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", mount, str(path), DISK]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as holder:
        assert holder.stdout is not None
        if not holder.stdout.readline():
            report_missing("needs to mount a tmpfs: allow unprivileged user namespaces")
        yield holder.pid, path


def write_until_refused(port: int) -> tuple[list[str], ResponseError]:
    """Return the acknowledged keys and the error that followed them."""
    acknowledged: list[str] = []
    while True:
        try:
            with Connection("127.0.0.1", port) as link:
                while True:
                    key = f"key:{len(acknowledged)}"
                    link.call("SET", key, "x" * VALUE_BYTES)
                    acknowledged.append(key)
        except TransportError:
            continue  # the write that did not fit gets no reply
        except ResponseError as error:
            return acknowledged, error


def test_a_full_disk_refuses_writes_until_there_is_space_and_loses_nothing(
    disk: tuple[int, Path], tmp_path: Path
) -> None:
    holder, path = disk
    filler = Path(f"/proc/{holder}/root{path}/filler")
    enter = ["nsenter", f"--target={holder}", "--user", "--mount", "--preserve-credentials"]
    options = {"dir": str(path), "appendonly": "yes", "appendfsync": "always"}
    node = ServerProcess([*enter, sys.executable, "-m", "pyredis_cluster.node"], tmp_path, options)
    try:
        filler.write_bytes(bytes(FILLER_BYTES))
        acknowledged, error = write_until_refused(node.port)
        assert acknowledged
        assert str(error) == "MISCONF Errors writing to the AOF file: No space left on device"
        with pytest.raises(ResponseError, match="MISCONF"):
            node.call("STRLEN", acknowledged[-1])
        node.call("CONFIG", "SET", "appendfsync", "everysec")
        assert node.call("STRLEN", acknowledged[-1]) == VALUE_BYTES
        node.call("CONFIG", "SET", "appendfsync", "always")
        with pytest.raises(ResponseError, match="Can't execute an AOF background rewriting"):
            node.call("BGREWRITEAOF")
        filler.unlink()
        wait_until(lambda: "aof_last_write_status:ok" in node.call("INFO", "persistence").decode(), "it writes again")
        assert node.call("SET", "after", 1) == b"OK"
        node.kill()
        node.start()
        assert node.call("EXISTS", "after", *acknowledged) == 1 + len(acknowledged)
    finally:
        node.stop()
