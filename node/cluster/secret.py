"""The secret that authenticates the cluster bus, and what a node may do without one."""

from __future__ import annotations

import ipaddress
from functools import lru_cache
from typing import Final

from pyredis_cluster.gossip.model.messages import Keyring

from ..config.config import Config
from ..config.kinds import ConfigError
from ..host.system import HOST

REMEDY: Final = "Give all nodes a cluster-secret-file with the same content, such as that of `openssl rand -hex 32`"
ONLY_LOOPBACK: Final = f"Without a cluster secret, the cluster bus has only loopback peers. {REMEDY}"


@lru_cache(maxsize=256)
def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def check_tls(config: Config) -> None:
    """Raise ConfigError if TLS would only seem to protect the bus."""
    if config.tls_cluster and not (config.cluster_secret or config.cluster_secret_file):
        raise ConfigError(
            "tls-cluster needs a cluster secret: TLS does not cover the bus's datagrams, so a node without a "
            f"certificate could join. {REMEDY}"
        )


def read_secrets(secret: str, path: str) -> list[bytes]:
    """Return `secret` if it is set, or else the one or two lines of the file at `path`. Raises ConfigError."""
    if secret:
        return [secret.encode("utf-8", "surrogateescape")]
    if "\0" in path:
        raise ConfigError("The path in cluster-secret-file must not contain a null byte")
    if path:
        try:
            lines = HOST.read_file(path).split(b"\n")
        except OSError as error:
            raise ConfigError(f"Can't read cluster-secret-file {path}: {error.strerror}") from None
        found = [line.strip() for line in lines if line.strip()]
        if not 0 < len(found) <= Keyring.SECRETS_MAX:
            raise ConfigError(f"cluster-secret-file {path} must hold one or two secrets, one per line")
        return found
    return []
