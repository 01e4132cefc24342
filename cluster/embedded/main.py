"""The server process: a node that exits after its last user. Its standard input is the locked server.lock."""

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
from pyredis_cluster.node.server.base import Server
from pyredis_cluster.node.server.data_node import DataNode
from pyredis_cluster.node.storage.codecs.errors import LoadError

from ..errors import LaunchError
from .files import AOF, SETTINGS, USERS_LOCK, make_socket_path
from .settings import FIXED, RESERVED, RESERVED_REASON, normalize, read_stored

EXIT_TIMEOUT_S = 20
"""After this long, a server without users is killed. A script may be keeping it from shutting down."""
LINK_RENEWAL_S = 1.0


def main(directory: str, link: str) -> None:
    """Serve a directory, with the settings in the environment. `link` is the short alias that users may create."""
    # systemd signals all processes of a service at once, but the application may still have writes to finish.
    signal.pthread_sigmask(signal.SIG_SETMASK, (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT))
    for number in (signal.SIGALRM, signal.SIGCHLD):  # The opener may have ignored them.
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
        node.append_only.files.save_inventory(is_synced=True)


def _exit_after_last_user(users: int, link: str) -> None:
    is_unused = threading.Event()
    keeper = threading.Thread(target=_keep_link, args=(Path(link), is_unused), daemon=True)
    keeper.start()
    fcntl.flock(users, fcntl.LOCK_EX)
    signal.alarm(EXIT_TIMEOUT_S)
    is_unused.set()
    keeper.join()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
    signal.raise_signal(signal.SIGTERM)


def _keep_link(link: Path, is_unused: threading.Event) -> None:
    """Restore the socket's link whenever /tmp has been cleaned up, and remove it at the end."""
    while not is_unused.wait(LINK_RENEWAL_S):
        with suppress(LaunchError, OSError):  # The next opener reports it.
            make_socket_path(Path.cwd(), link)
    with suppress(OSError):
        link.unlink()


if __name__ == "__main__":
    main(*sys.argv[1:])
