"""`EmbeddedServer`. Opening a running server must be quick, so all that it does not need is imported late."""

import json
import os
import socket
import time
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Self
from urllib.parse import quote

from .._util.closeable import Closeable
from ..errors import LaunchError
from . import files

LOAD_TIMEOUT_S = 3600.0
RESPONSE_TIMEOUT_S = 60.0
_POLL_S = 0.005


class EmbeddedServer(Closeable):
    """Open the database in a directory, which is created if needed.

    All processes that open a directory share one server, which exits when the last of them has closed it or ended.
    A forked child has the directory open too, and so has a process that unpickles this object.

    Args:
        settings: redis.conf directives. They are stored in the directory, and can be changed only while no server runs.

    Attributes:
        directory: The absolute path of the directory.
        socket_path: The server's Unix socket, which only this user can open.
        url: The same as a `unix://` URL, for `redis.Redis.from_url`.

    Raises:
        LaunchError: If a setting is invalid or conflicts with the running server, or the files are damaged or unusable.
    """

    def __init__(self, directory: str | os.PathLike[str], settings: Mapping[str, str | int] | None = None) -> None:
        import pyredis_cluster.node.host  # noqa: F401  # On Windows, it explains why no server can run.

        self.directory = Path(os.path.realpath(directory))
        self._users_lock: int | None = None
        wanted = {name: str(value) for name, value in (settings or {}).items()}
        try:
            for path in (Path(directory).absolute(), self.directory):
                files.require_trusted_path(path)
            if not self._has_stored(wanted):
                from .settings import validate

                wanted = validate(wanted)
            self._open(wanted)
            if not self._has_stored(wanted):
                from .settings import require_same

                require_same(self.directory, wanted)
        except BaseException as error:
            self._release()
            if isinstance(error, OSError):
                raise LaunchError(f"cannot open {self.directory}: {error}") from error
            raise
        self.url = f"unix://{quote(self.socket_path)}"

    def _has_stored(self, settings: Mapping[str, str]) -> bool:
        """Return whether the directory has these settings in the same spelling, so that they need no parsing."""
        with suppress(OSError, ValueError, AttributeError):
            return (
                not settings or settings.items() <= json.loads((self.directory / files.SETTINGS).read_bytes()).items()
            )
        return False

    def _open(self, settings: Mapping[str, str]) -> None:
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        files.secure_directory(self.directory)
        files.make_owned_directory(self.directory / files.PRIVATE)
        self._users_lock = files.open_counted(self.directory / files.USERS_LOCK)
        for _ in self._poll("exit"):
            if files.try_lock(self._users_lock, exclusive=False):
                break
        # TMPDIR may be long itself, and may differ between the users.
        lock = os.fstat(self._users_lock)
        name = f"{lock.st_dev:x}-{lock.st_ino:x}-{zlib.crc32(bytes(self.directory)):x}"
        link = Path(f"/tmp/pyredis-embedded-{os.geteuid()}", name)
        # A server that has just been killed may still have its locks.
        for _ in self._poll(f"listen on {files.SOCKET}"):
            self._wait_until_loaded(settings, link)
            self.socket_path = files.make_socket_path(self.directory, link)
            if self._is_responding():
                break

    def _wait_until_loaded(self, settings: Mapping[str, str], link: Path) -> None:
        """Wait for the directory's server, and start it if there is none."""
        has_started = False
        for _ in self._poll("load its data", LOAD_TIMEOUT_S):
            with suppress(FileNotFoundError):
                if not files.can_lock(self.directory / files.SETTINGS, exclusive=False):
                    return
            from .launch import explain_failure, start_server

            with files.open_unshared(self.directory / files.SERVER_LOCK, os.O_RDWR | os.O_CREAT) as server_lock:
                if files.try_lock(server_lock, exclusive=True):
                    if has_started:
                        raise explain_failure(self.directory)
                    start_server(self.directory, link, settings, server_lock)
                    has_started = True

    def _is_responding(self) -> bool:
        with socket.socket(socket.AF_UNIX) as sock, suppress(ConnectionError, FileNotFoundError, BlockingIOError):
            sock.settimeout(RESPONSE_TIMEOUT_S)
            sock.connect(self.socket_path)
            sock.sendall(b"PING\r\n")
            # After another error, such as BUSY or MISCONF, the application must be able to connect and repair it.
            return sock.recv(1024).partition(b" ")[0] not in (b"", b"-LOADING")
        return False

    def _poll(self, goal: str, timeout_s: float = RESPONSE_TIMEOUT_S) -> Iterator[None]:
        """Yield once for each attempt, then raise LaunchError. It reads no clock, which a test may have frozen."""
        for _ in range(round(timeout_s / _POLL_S)):
            yield
            time.sleep(_POLL_S)
        raise LaunchError(f"the server in {self.directory} did not {goal} within {timeout_s:.0f} s. See {files.LOG}.")

    def close(self) -> None:
        """Stop using the server. If this was its last user, wait until it has exited. Idempotent.

        Raises:
            LaunchError: If it does not exit within a minute.
        """
        if self._release():
            # The directory may be gone, or this process may have become another user.
            with suppress(FileNotFoundError, PermissionError):
                for _ in self._poll("exit"):
                    if files.can_lock(self.directory / files.SERVER_LOCK, exclusive=False) or self._has_users():
                        break

    def _release(self) -> bool:
        """Give up this object's share of users.lock, and return whether it had one."""
        with files.FORK_GUARD:
            fd, self._users_lock = self._users_lock, None
            if fd is not None:
                files.close_counted(fd)
        return fd is not None

    def _has_users(self) -> bool:
        """Return whether users.lock is known to be shared."""
        path = self.directory / files.USERS_LOCK
        # Take turns, because a second process that is closing would mistake these probes for a user.
        with files.open_unshared(path.parent) as turn:
            return (
                files.try_lock(turn, exclusive=True)
                and not files.can_lock(path, exclusive=True)
                and files.can_lock(path, exclusive=False)
            )

    def __reduce__(self) -> tuple[type[Self], tuple[Path]]:
        return type(self), (self.directory,)

    def __repr__(self) -> str:
        return f"EmbeddedServer({str(self.directory)!r})"
