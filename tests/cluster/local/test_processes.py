"""What a detached process inherits."""

import os
from pathlib import Path

import pytest
from pyredis_cluster.local import processes

pytestmark = pytest.mark.system

WAIT_S = 60.0


def test_spawned_process_inherits_no_descriptors(tmp_path: Path) -> None:
    log = tmp_path / "log"
    descriptor = os.open(tmp_path / "lock", os.O_CREAT | os.O_RDWR)
    os.set_inheritable(descriptor, True)
    try:
        process = processes.spawn(["/bin/ls", "-l", "/proc/self/fd"], log)
    finally:
        os.close(descriptor)
    assert not processes.wait_until_gone([process], WAIT_S)
    assert "/dev/null" in log.read_text()
    assert "lock" not in log.read_text()
