"""What Redis logs for changes to indexes takes effect from an AOF, from a primary and through `import`."""

import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.execution.client import CLIENT_PRIMARY
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.testing import LocalCluster

from tests.cluster.importer.support import command
from tests.support.node import Node
from tests.support.processes import Processes, wait_for_cluster_ok, wait_until

from .support import ask

LOG = """
    HSET note:1 body hello kind memo
    FT._CREATEIFNX notes ON HASH PREFIX 1 note: SKIPINITIALSCAN SCHEMA body TEXT
    FT._CREATEIFNX notes SCHEMA other TAG
    MULTI
    FT._ALTERIFNX notes SKIPINITIALSCAN SCHEMA ADD kind AS k TAG
    FT._ALTERIFNX notes SCHEMA ADD kind AS k TAG
    EXEC
    FT._ALIASADDIFNX gone notes
    FT._ALIASADDIFNX gone notes
    FT._ALIASDELIFX gone
    FT._ALIASDELIFX gone
    FT._ALIASADDIFNX first notes
    FT.ALIASUPDATE second notes
    FT.SYNUPDATE notes group SKIPINITIALSCAN hello hi
    FT._CREATEIFNX a SCHEMA body TEXT
    FT._DROPINDEXIFX a _FORCEKEEPDOCS
    FT._DROPINDEXIFX a
    FT._CREATEIFNX b SCHEMA body TEXT
    FT._DROPIFX b _FORCEKEEPDOCS
    FT._CREATEIFNX c SCHEMA body TEXT
    FT._DROPIFX c KEEPDOCS
    FT._DROPIFX c
    HSET old:1 body hello
    FT._CREATEIFNX d PREFIX 1 old: SCHEMA body TEXT
    FT._DROPIFX d
    HSET older:1 body hello
    FT._CREATEIFNX e PREFIX 1 older: SCHEMA body TEXT
    FT._DROPINDEXIFX e DD
    HSET note:2 body hello kind letter
"""
COMMANDS = [line.encode().split() for line in LOG.strip().splitlines()]
ENCODED = b"".join(map(encode_command, COMMANDS))


def check(call: Callable[..., Any]) -> None:
    assert call("FT._LIST") == [b"notes"]
    assert sorted(call("FT.ALIASLIST", "notes")) == [b"first", b"second"]
    assert call("FT.SEARCH", "first", "hi @k:{memo}", "NOCONTENT") == [1, b"note:1"]
    assert call("FT.SEARCH", "second", "hello", "NOCONTENT") == [2, b"note:1", b"note:2"]


def write_aof(directory: Path) -> Path:
    (directory := directory / "appendonlydir").mkdir(parents=True)
    (directory / "appendonly.aof.1.incr.aof").write_bytes(ENCODED)
    (directory / "appendonly.aof.manifest").write_text("file appendonly.aof.1.incr.aof seq 1 type i\n")
    return directory.parent


@pytest.mark.parametrize("prefix", [b"", b"_"])
def test_every_form_is_replayed_and_not_journaled_again(prefix: bytes) -> None:
    node = Node()
    link = node.connect()
    link.flags |= CLIENT_PRIMARY
    commands = [[prefix * name.startswith(b"FT.") + name, *args] for name, *args in COMMANDS]
    Replayer(link, lambda reply, name: pytest.fail(f"{name}: {reply!r}")).apply(commands)
    check(lambda *args: ask(node, *args))
    assert node.ask("DBSIZE") == 2
    assert node.recorder.commands == []


def test_clients_cannot_use_the_forms_to_avoid_acl_rules() -> None:
    assert "unknown command" in Node().error("FT._DROPINDEXIFX", "notes")


@pytest.mark.parametrize("cluster_enabled", ["no", "yes"])
def test_aof_loads_and_its_indexes_survive_a_restart(
    processes: Processes, tmp_path: Path, cluster_enabled: str
) -> None:
    node = processes.node(appendonly="yes", dir=str(write_aof(tmp_path / "data")), cluster_enabled=cluster_enabled)
    if cluster_enabled == "yes":
        unassigned = set(range(16384)) - {first for first, *_ in node.call("CLUSTER", "SLOTS")}
        node.call("CLUSTER", "ADDSLOTS", *unassigned)
        wait_for_cluster_ok(node)
    check(node.call)
    node.stop()
    node.start()
    if cluster_enabled == "yes":
        wait_for_cluster_ok(node)
    check(node.call)


def test_replica_follows_a_primary_that_sends_the_forms(processes: Processes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        replica = processes.node()
        replica.call("REPLICAOF", *listener.getsockname())
        link = listener.accept()[0]
        with link, link.makefile("rb") as requests:
            while True:
                name, *_ = [
                    requests.read(int(requests.readline()[1:]) + 2) for _ in range(int(requests.readline()[1:]))
                ]
                if name.startswith(b"PSYNC"):
                    break
                link.sendall(b"+PONG\r\n" if name.startswith(b"PING") else b"+OK\r\n")
            snapshot = b"REDIS0011\xff" + bytes(8)
            link.sendall(b"+FULLRESYNC %b 0\r\n$%d\r\n%b%b" % (b"a" * 40, len(snapshot), snapshot, ENCODED))
            wait_until(lambda: replica.info("replication")["master_repl_offset"] == str(len(ENCODED)), "it is in sync")
            check(replica.call)


@pytest.mark.system
def test_import_recreates_the_indexes_of_an_aof(tmp_path: Path) -> None:
    with LocalCluster(shards=2, replicas=0) as target:
        command("import", target, write_aof(tmp_path / "data"))
        check(target.nodes[1].call)
