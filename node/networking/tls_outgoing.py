"""Outgoing connections with TLS."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Any

from pyredis_cluster.client.transport.tls_socket import TlsSocket

from .outgoing import Address, Outgoing, Owner
from .reactor import READABLE, WRITABLE

if TYPE_CHECKING:
    from ..server import Server


class TlsOutgoing(Outgoing):
    """An `Outgoing` that counts as connected once its TLS handshake is complete."""

    __slots__ = ()

    def _begin(self, sock: socket.socket | TlsSocket) -> bool:
        if not isinstance(sock, TlsSocket):
            super()._begin(sock)
            context = self._server.tls.connecting
            assert context is not None, "tls-replication or tls-cluster is on"
            self._sock = sock = TlsSocket(sock, context, server_side=False)
        if sock.do_handshake():
            return True
        self._watching = READABLE | (WRITABLE if sock.has_unsent else 0)
        self._server.reactor.modify(sock.fileno(), self._watching)
        return False

    def on_readable(self) -> None:
        if self.connected or not isinstance(self._sock, TlsSocket):
            super().on_readable()
        else:
            self.on_writable()  # continue the handshake


def outgoing(server: Server, owner: Owner, address: Address, *, tls: bool, **options: Any) -> Outgoing:
    """Return an unconnected `Outgoing`, with or without TLS."""
    return (TlsOutgoing if tls else Outgoing)(server, owner, address, **options)
