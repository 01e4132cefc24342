"""Client TLS contexts and the blocking handshake."""

import os
import socket
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress

from . import clock
from .polling import READABLE, WRITABLE, create_poller, poll_timeout
from .tls_socket import TlsSocket

_CERT_REQS = {"none": ssl.CERT_NONE, "optional": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}
_SYSTEM_STORES = (
    *("/etc/ssl/certs", "/etc/ssl/certs/ca-certificates.crt", "/etc/ssl/cert.pem", "/etc/ssl/ca-bundle.pem"),
    *("/etc/pki/tls/certs", "/etc/pki/tls/certs/ca-bundle.crt"),
)

FileVersions = tuple[tuple[int, int, int], ...]


def make_context(
    *,
    ca_certs: str | None = None,
    ca_path: str | None = None,
    ca_data: str | bytes | None = None,
    certfile: str | None = None,
    keyfile: str | None = None,
    password: str | None = None,
    cert_reqs: str | ssl.VerifyMode | None = "required",
    check_hostname: bool = True,
    min_version: ssl.TLSVersion | None = None,
    ciphers: str | None = None,
) -> ssl.SSLContext:
    """Build a client context from the `ssl_*` fields of `ClientOptions`, named without their prefix.

    Raises:
        OSError: If a certificate or key cannot be loaded.
        ValueError: If `cert_reqs` is invalid.
    """
    if isinstance(cert_reqs, str) and cert_reqs not in _CERT_REQS:
        raise ValueError(f"ssl_cert_reqs must be one of {', '.join(_CERT_REQS)}, not {cert_reqs!r}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    verify_mode = _CERT_REQS[cert_reqs] if isinstance(cert_reqs, str) else cert_reqs or ssl.CERT_NONE
    context.check_hostname = check_hostname and verify_mode != ssl.CERT_NONE
    context.verify_mode = verify_mode
    if ca_certs or ca_path or ca_data:
        context.load_verify_locations(ca_certs, ca_path, ca_data)
    elif verify_mode != ssl.CERT_NONE:
        context.load_default_certs()
    if certfile:
        # without a password, OpenSSL would prompt on the terminal
        context.load_cert_chain(certfile, keyfile, password or "")
    if min_version is not None:
        context.minimum_version = min_version
    if ciphers is not None:
        context.set_ciphers(ciphers)
    return context


def is_system_store(*paths: str | None) -> bool:
    """Return whether a CA file or directory is the system's. Its CAs certify anyone, so only the name means much."""
    default = ssl.get_default_verify_paths()
    stores = {os.path.realpath(each) for each in (default.openssl_cafile, default.openssl_capath, *_SYSTEM_STORES)}
    return any(os.path.realpath(path) in stores for path in paths if path)


def read_file_versions(paths: Iterable[str | None]) -> FileVersions:
    """Return a value that changes when a file is written, replaced or removed, or a symlink leads to another."""
    found = []
    for path in filter(None, paths):
        with suppress(OSError):
            found.append(os.stat(path))
    return tuple((each.st_ino, each.st_ctime_ns, each.st_size) for each in found)


class ReloadingContext:
    """Calls `load` again when one of the files changes. The constructor raises the OSError of the first call."""

    def __init__(self, load: Callable[[], ssl.SSLContext | None], *paths: str | None) -> None:
        self._load = load
        self._paths = paths
        self._loaded = read_file_versions(paths), load()  # One attribute, because threads share it.

    def get(self) -> ssl.SSLContext | None:
        """Return the latest context that could be loaded. A renewal may be half done, so a failure is retried."""
        versions = read_file_versions(self._paths)
        if versions != self._loaded[0]:
            with suppress(OSError):
                self._loaded = versions, self._load()
        return self._loaded[1]


def start_tls(raw: socket.socket, host: str, context: ssl.SSLContext, timeout_ms: float) -> TlsSocket:
    """Perform a blocking TLS handshake with `host` and return a non-blocking socket.

    Raises:
        OSError: If the handshake fails or times out. The socket is then closed.
    """
    deadline = clock.monotonic() + timeout_ms / 1000
    raw.setblocking(False)
    tls = TlsSocket(raw, context, server_side=False, hostname=host)
    poll = create_poller()
    try:
        while not tls.do_handshake():
            poll.register(raw.fileno(), READABLE | (WRITABLE if tls.has_unsent else 0))
            if not poll.poll(poll_timeout((deadline - clock.monotonic()) * 1000)):
                raise TimeoutError("the TLS handshake timed out")
    except BaseException:
        tls.close()
        raise
    return tls
