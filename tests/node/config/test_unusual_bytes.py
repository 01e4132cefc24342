"""Bytes that system calls or encoders reject are bad input, and never an internal error."""

import pytest

from tests.support.processes import Processes, wait_until


@pytest.mark.parametrize("value", [b"\xff", b"a\0b", "\N{SUPERSCRIPT TWO}".encode()])
def test_no_directive_or_address_breaks_the_node(processes: Processes, value: bytes) -> None:
    node, primary = processes.node(enable_protected_configs="yes"), processes.node(repl_diskless_sync_delay="0")
    names = {*node.call("CONFIG", "GET", "*")[::2]} - {b"requirepass", b"masterauth"}
    with node.connect() as connection:
        connection.pipeline([*(("CONFIG", "SET", name, value) for name in sorted(names)), ("REPLICAOF", value, 1)])
        assert connection.pipeline([("REPLCONF", "ip-address", value)]) != [b"OK"]
    node.call("REPLICAOF", primary.host, primary.port)
    wait_until(lambda: node.call("ROLE")[3] == b"connected", "the replica has synced")
    assert node.call("SAVE") == b"OK"
    assert b"internal_errors:0" in node.call("INFO", "everything")
