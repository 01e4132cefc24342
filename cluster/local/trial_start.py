"""A program that exits with an error if a running cluster node would not start again with its current files.

Its arguments are the config file and the ports of the running node. It builds a real server, so that it has no list
of checks to keep up to date. That server has a new ID and scratch files, and never runs.
"""

import shutil
import socket
import sys
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from pyredis_cluster.gossip.model.nodes_conf import SavedState
from pyredis_cluster.node.cluster.catalog.store import SUFFIX, CatalogStore
from pyredis_cluster.node.cluster.core_setup import bind_sockets
from pyredis_cluster.node.cluster.duplicates import is_running_elsewhere
from pyredis_cluster.node.cluster.nodes_file import NodesFile
from pyredis_cluster.node.cluster.secret import BusSecret
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.main import create_server
from pyredis_cluster.node.networking.listeners import ListenError, listen


def try_start(config_path: str, own_ports: Collection[int], scratch: Path) -> None:
    """Raise the ConfigFileError or ListenError of a start. If `own_ports` is unknown, no ports are tried."""
    config = Config()
    config.load_args([config_path])
    ports = {config.port, config.tls_port, config.gateway_port, config.metrics_port} if own_ports else set()
    for port in ports - {0, *own_ports}:
        for address in config.bind:
            if sock := listen(address, port, config.tcp_backlog):
                sock.close()
    for suffix, name in (("", "saved.conf"), (SUFFIX, f"nodes.conf{SUFFIX}")):
        with suppress(FileNotFoundError):
            shutil.copy(config.cluster_config_file + suffix, scratch / name)
    config.cluster_config_file, config.dbfilename = str(scratch / "nodes.conf"), str(scratch / "dump.rdb")
    config.cluster_port = _find_free_port()
    allows_loss, config.cluster_allow_data_loss = config.cluster_allow_data_loss, True  # The catalog has no nodes.conf.
    create_server(config)
    saved = NodesFile(str(scratch / "saved.conf")).load()
    _require_membership(config, saved)
    if not allows_loss:
        CatalogStore(config.cluster_config_file).require_match(saved)


def _require_membership(config: Config, saved: SavedState | None) -> None:
    """Raise ConfigFileError if the node would start, but not as the member that is running now."""
    config.cluster_port = _find_free_port()
    secret = BusSecret(config)
    if not (config.cluster_enabled and saved):
        raise ConfigFileError("It would leave the cluster. Check cluster-enabled, cluster-config-file and dir.")
    if not is_running_elsewhere(saved.records[saved.my_id], bind_sockets(config, secret), secret.keyring):
        raise ConfigFileError("The running node does not answer to the cluster secret in its files.")


def _find_free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as sock:
        return int(sock.getsockname()[1])


if __name__ == "__main__":
    try:
        with TemporaryDirectory() as directory:
            try_start(sys.argv[1], [int(word) for word in sys.argv[2:]], Path(directory))
    except (ConfigFileError, ListenError) as error:
        sys.exit(str(error))
