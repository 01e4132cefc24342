"""Log clients in by their TLS certificate: tls-auth-clients-user (Valkey: autoAuthenticateClientFromCert)."""

import logging
import ssl

from ...host.logging import user_data
from ...networking.certificates import names_in
from ..client import Client
from ..interfaces import Proof, Reason
from .login import Login, log_in
from .users import Users

log = logging.getLogger("pyredis")

OFF = "off"


def certificate_names(field: str, session: ssl.SSLObject) -> list[bytes]:
    """Return the user names in the peer's certificate. `field` is the value of tls-auth-clients-user.

    The list is empty if the feature is off or there is no certificate, and [b""] if the certificate lacks the field.
    """
    certificate = session.getpeercert() if field != OFF else None
    return (names_in(certificate, field) or [b""]) if certificate else []


def log_in_by_certificate(users: Users, client: Client, names: list[bytes], *, voucher: Proof | None = None) -> None:
    """Log the client in as the first enabled user among `names`. Without one, it stays the default user.

    `voucher` is the login of the gateway that has seen the certificate, if this node has not.
    """
    if not names:
        return
    for name in names:
        user = users.get(name)
        if name and user is not None and user.enabled:
            log_in(client, Login(user, None, voucher))
            log.debug(
                "TLS: client %d logged in as %s by certificate", client.id, user_data(name.decode(errors="replace"))
            )
            return
    users.log.add(client, None, Reason.TLS_CERT, b"", names[0])
