"""Read the secrets that authenticate the cluster bus."""

from __future__ import annotations

import logging

from pyredis_cluster.gossip.model.messages import Keyring

from ..host.system import HOST
from ..networking.listeners import ListenError

log = logging.getLogger("pyredis")


def read_secrets(secret: str, path: str) -> list[bytes]:
    """Return `secret` if it is set, or else the one or two lines of the file at `path`. Raises ListenError."""
    if secret:
        return [secret.encode("utf-8", "surrogateescape")]
    if "\0" in path:
        raise ListenError("The path in cluster-secret-file must not contain a null byte")
    if path:
        try:
            lines = HOST.read_file(path).split(b"\n")
        except OSError as error:
            raise ListenError(f"Can't read cluster-secret-file {path}: {error.strerror}") from None
        found = [line.strip() for line in lines if line.strip()]
        if not 0 < len(found) <= Keyring.SECRETS_MAX:
            raise ListenError(f"cluster-secret-file {path} must hold one or two secrets, one per line")
        return found
    log.warning(
        "No cluster-secret is configured: any host that reaches the bus port can join or disrupt the cluster, "
        "and obtain masterauth. Set cluster-secret or cluster-secret-file to the same value on all nodes."
    )
    return []
