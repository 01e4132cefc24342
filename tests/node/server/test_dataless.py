"""A Sentinel and a relay share commands with a data node, but lack most of its components."""

from itertools import product
from pathlib import Path

import pytest
from pyredis_cluster.node.commands.server.debug import subcommands
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.main import create_server
from pyredis_cluster.node.server.metrics.collector import text

KINDS = [["--sentinel"], ["--gateway-nodes", "127.0.0.1:1"]]
ARGUMENTS = [b"", b"0", b"3", b"on", b"abort", b"everything", b"keysizes", b"type master", b"id 1", b"ping 0"]


def configure(directory: Path, *options: str) -> Config:
    (path := directory / "server.conf").touch()
    config = Config()
    config.load_args([str(path), "--enable-debug-command", "yes", *options])
    return config


@pytest.mark.parametrize("kind", KINDS)
def test_no_command_needs_a_missing_component(tmp_path: Path, kind: list[str]) -> None:
    server = create_server(configure(tmp_path, *kind))
    for prepare in server.before_serving:
        prepare()
    names = [name.split(b"|") for name in server.table.original]
    names += [[b"debug", name] for name in subcommands if name not in (b"segfault", b"sleep", b"collect-garbage")]
    names.remove([b"client", b"pause"])
    for name, arguments in product(names, ARGUMENTS):
        client = server.create_client()
        server.dispatcher.run(client, [name + arguments.split()])
        assert b"internal error" not in client.out.lower(), name
        server.forget(client)
    for hook in server.cron:
        hook()
    assert b"redis_connected_clients" in b"".join(text(server))
    assert server.table.get(b"set") is None
    assert not any(map(len, server.keyspace.databases))
    assert server.state.is_stopping


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("option", ["--appendonly yes", "--cluster-enabled yes", "--replicaof 127.0.0.1 1"])
def test_directives_for_data_are_rejected(tmp_path: Path, kind: list[str], option: str) -> None:
    with pytest.raises(ConfigFileError, match="has no data"):
        configure(tmp_path, *option.split(), *kind)
