"""The server process: a node that exits after its last user. Its standard input is the locked server.lock."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import sys
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path

from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.config.kinds import ConfigError
from pyredis_cluster.node.host.files import write_atomically
from pyredis_cluster.node.main import run_node
from pyredis_cluster.node.persistence.aof import inventory
from pyredis_cluster.node.server.base import Server
from pyredis_cluster.node.server.data_node import DataNode
from pyredis_cluster.node.storage.codecs.errors import LoadError

from ..errors import LaunchError
from .files import AOF, SETTINGS, USERS_LOCK
from .settings import FIXED, RESERVED, RESERVED_REASON, normalize, read_stored

EXIT_TIMEOUT_S = 20
"""After this long, a server without users is killed. A script may be keeping it from shutting down."""


def main(directory: str, link: str) -> None:
    """Serve a directory, with the settings in the environment. `link` is the short alias that users may create."""
    os.umask(0o077)
    # The opener's blocked and ignored signals are inherited.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for number in (signal.SIGALRM, signal.SIGCHLD):
        signal.signal(number, signal.SIG_DFL)
    config = Config()
    try:
        os.chdir(directory)
        _check_directory()
        settings = read_stored(Path()) | json.loads(os.environ["PYREDIS_EMBEDDED_SETTINGS"])
        config.load_args([word for name, value in normalize(settings | FIXED).items() for word in (f"--{name}", value)])
    except (LaunchError, ConfigFileError, OSError) as error:
        sys.exit(str(error))
    for name in RESERVED:
        config.on_change(name, _reject_change)
    run_node(config, partial(_admit_users, settings, link))


def _check_directory() -> None:
    if Path("nodes.conf").exists() or Path("cluster.json").exists():
        raise LaunchError("The directory belongs to a cluster or to `pyredis-cluster create`. Choose another one.")
    if SETTINGS.exists() and not any(AOF.glob("*.incr.aof")) and not any(AOF.glob("*.manifest")):
        raise LaunchError(f"The files in {AOF} are missing. Restore them, or delete {SETTINGS} to start without them.")


def _reject_change() -> None:
    raise ConfigError(RESERVED_REASON)


def _admit_users(settings: dict[str, str], link: str, node: Server) -> None:
    """Announce that the data is loaded. The descriptors stay open until the process ends."""
    assert isinstance(node, DataNode)
    try:
        users = os.open(USERS_LOCK, os.O_RDWR)
        if not SETTINGS.exists() or read_stored(Path()) != settings:
            write_atomically(SETTINGS, [json.dumps(settings).encode()])
        fcntl.flock(os.open(SETTINGS, os.O_RDWR), fcntl.LOCK_EX)
    except OSError as error:
        raise LoadError(f"Can't store the settings: {error}") from None
    for name in (b"replicaof", b"slaveof"):
        node.table.rename(name, b"")
    node.at_exit.append(partial(_record_clean_exit, node))
    threading.Thread(target=_exit_after_last_user, args=(users, link), daemon=True).start()


def _record_clean_exit(node: DataNode) -> None:
    if node.shutdown.is_clean:
        files = node.append_only.files
        inventory.save(files.manifest_path, files.manifest, is_synced=True)


def _exit_after_last_user(users: int, link: str) -> None:
    fcntl.flock(users, fcntl.LOCK_EX)
    with suppress(OSError):
        os.unlink(link)
    signal.alarm(EXIT_TIMEOUT_S)
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    main(*sys.argv[1:])
