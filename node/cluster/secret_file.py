"""The secrets that a cluster's nodes share: from the configuration, or a file."""

from __future__ import annotations

import logging
from pathlib import Path

from pyredis_cluster.gossip.model.messages import Keyring

from ..networking.listeners import ListenError

log = logging.getLogger("pyredis")


def read_secrets(secret: str, path: str) -> list[bytes]:
    """read_secrets("", path) -> the directive's, or each line of the file: at most two, of which the first signs."""
    if secret:
        return [secret.encode("utf-8", "surrogateescape")]
    if path:
        try:
            lines = Path(path).read_bytes().split(b"\n")
        except OSError as error:
            raise ListenError(f"Can't read cluster-secret-file {path}: {error.strerror}") from None
        found = [line.strip() for line in lines if line.strip()]
        if not 0 < len(found) <= Keyring.SECRETS_MAX:
            raise ListenError(f"cluster-secret-file {path} must hold one or two secrets, one on a line")
        return found
    log.warning(
        "No cluster-secret is configured: whoever reaches the cluster bus port can join or disturb the cluster. "
        "Set cluster-secret or cluster-secret-file to the same value on all nodes."
    )
    return []
