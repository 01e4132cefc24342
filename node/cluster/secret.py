"""The secret that authenticates the cluster bus, and what a node may do without one."""

import ipaddress
import logging
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from pyredis_cluster.gossip.model.messages import Keyring
from pyredis_cluster.gossip.state.rate_limit import RateLimit

from ..config.config import Config
from ..config.kinds import ConfigError
from ..config.text import split_lines
from ..host.system import HOST
from ..networking.listeners import ListenError

log = logging.getLogger("pyredis")

WARNING_INTERVAL_MS: Final = 300_000
REMEDY: Final = "Give all nodes a cluster-secret-file with the same content, such as that of `openssl rand -hex 32`"
ONLY_LOOPBACK: Final = f"Without a cluster secret, the cluster bus has only loopback peers. {REMEDY}"


class BusSecret:
    """The current keys, and the peers that they allow. The constructor raises ListenError if the secret is unusable."""

    def __init__(self, config: Config) -> None:
        try:
            check_tls(config)
            self.keyring = Keyring(read_secrets(config.cluster_secret, config.cluster_secret_file))
        except ConfigError as error:
            raise ListenError(str(error)) from None
        self.on_reload: list[Callable[[], None]] = []
        self._config = config
        self._peer_warnings = RateLimit(1, WARNING_INTERVAL_MS)
        if not self.keyring.has_secret:
            who = "any host that reaches the bus port" if config.cluster_allow_insecure_bus else "any user of this host"
            log.warning("No cluster secret is set, so %s can join the cluster and obtain masterauth. %s.", who, REMEDY)
        config.on_change("cluster-secret-file", self._reload)
        config.on_change("tls-cluster", lambda: check_tls(config))

    def allows_peer(self, host: str) -> bool:
        """Return whether the bus may send to a host and receive from it, over UDP and TCP."""
        if self.keyring.has_secret or self._config.cluster_allow_insecure_bus or is_loopback(host):
            return True
        if self._peer_warnings.acquire(HOST.monotonic_ns() / 1e6):
            log.warning("Ignoring %s. %s.", host, ONLY_LOOPBACK)
        return False

    def _reload(self) -> None:
        """Reload `cluster-secret-file`, which is how a running cluster rotates its secret."""
        config = self._config
        if config.cluster_secret:
            raise ConfigError(
                "cluster-secret is set, which takes precedence. To use a file, remove cluster-secret from the"
                " config and restart"
            )
        if not config.cluster_secret_file:
            raise ConfigError("the secret of a running cluster cannot be removed")
        found = read_secrets("", config.cluster_secret_file)
        self.keyring = Keyring(found)
        for callback in self.on_reload:
            callback()
        log.info("Reloaded %d cluster secrets. The first one signs.", len(found))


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
            lines = split_lines(HOST.read_file(path))
        except OSError as error:
            raise ConfigError(f"Can't read cluster-secret-file {path}: {error.strerror}") from None
        found = [line.strip() for line in lines if line.strip()]
        if not 0 < len(found) <= Keyring.SECRETS_MAX:
            raise ConfigError(f"cluster-secret-file {path} must hold one or two secrets, one per line")
        return found
    return []
