"""Client TLS contexts and the blocking handshake."""

from __future__ import annotations

import socket
import ssl
import time

from .polling import READABLE, WRITABLE, create_poller, poll_timeout
from .tls_socket import TlsSocket

_CERT_REQS = {"none": ssl.CERT_NONE, "optional": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}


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


def start_tls(raw: socket.socket, host: str, context: ssl.SSLContext, timeout_ms: float) -> TlsSocket:
    """Perform a blocking TLS handshake with `host` and return a non-blocking socket.

    Raises:
        OSError: If the handshake fails or times out. The socket is then closed.
    """
    deadline = time.monotonic() + timeout_ms / 1000
    raw.setblocking(False)
    tls = TlsSocket(raw, context, server_side=False, hostname=host)
    poll = create_poller()
    try:
        while not tls.do_handshake():
            poll.register(raw.fileno(), READABLE | (WRITABLE if tls.has_unsent else 0))
            if not poll.poll(poll_timeout((deadline - time.monotonic()) * 1000)):
                raise TimeoutError("the TLS handshake timed out")
    except BaseException:
        tls.close()
        raise
    return tls
