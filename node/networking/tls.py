"""TLS contexts for incoming and outgoing connections, built from the `tls-*` directives.

Contexts are rebuilt when the configuration or one of its files changes. If that fails, the previous ones stay in use.
Existing connections are unaffected. A directive that Python's `ssl` module cannot honor is rejected by name.
"""

import glob
import logging
import ssl
import warnings

from pyredis_cluster.client.transport.tls import FileVersions, is_system_store, read_file_versions

from ..config.config import Config, ConfigFileError
from ..config.kinds import ConfigError
from ..host.clock import Clock
from ..host.system import HOST
from .certificates import expires_ms

log = logging.getLogger("pyredis")

EXPIRY_WARNING_MS = 14 * 24 * 3600 * 1000
"""How long before a certificate expires a warning is logged. A second one follows at expiry."""
SETTLE_MS = 1000
"""How long changed files must stay the same before they are loaded. Half of a chain or a CA bundle can be valid PEM."""

_PROTOCOLS = {
    "tlsv1": ssl.TLSVersion.TLSv1,
    "tlsv1.1": ssl.TLSVersion.TLSv1_1,
    "tlsv1.2": ssl.TLSVersion.TLSv1_2,
    "tlsv1.3": ssl.TLSVersion.TLSv1_3,
}
_PROTOCOLS_DEFAULT = "TLSv1.2 TLSv1.3"
_VERIFY = {"yes": ssl.CERT_REQUIRED, "optional": ssl.CERT_OPTIONAL, "no": ssl.CERT_NONE}
_CIPHERS_DEFAULT = "DEFAULT"
"""OpenSSL's default list, as in Redis. Python's own default omits some ciphers."""

FILES = (
    *("tls-cert-file", "tls-key-file", "tls-ca-cert-file"),
    *("tls-client-cert-file", "tls-client-key-file", "tls-dh-params-file"),
)
DIRECTIVES = (
    *(*FILES, "tls-key-file-pass", "tls-client-key-file-pass", "tls-ca-cert-dir"),
    *("tls-auth-clients", "tls-protocols", "tls-ciphers", "tls-ciphersuites", "tls-prefer-server-ciphers"),
    *("tls-session-caching", "tls-replication", "tls-cluster", "tls-port", "tls-check-hostname"),
)


def _set_protocols(context: ssl.SSLContext, words: str) -> None:
    wanted = {word.lower() for word in (words or _PROTOCOLS_DEFAULT).split()}
    if not wanted <= set(_PROTOCOLS):
        raise ConfigError(
            "Invalid tls-protocols specified. Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and 'TLSv1.3'."
        )
    indexes = [index for index, word in enumerate(_PROTOCOLS) if word in wanted]
    if len(indexes) != indexes[-1] - indexes[0] + 1:
        raise ConfigError("tls-protocols can't leave out a version between others")
    versions = [*_PROTOCOLS.values()]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # TLS 1.0 and 1.1 are only used on explicit request.
        context.minimum_version = versions[indexes[0]]
        context.maximum_version = versions[indexes[-1]]


def _set_sessions(context: ssl.SSLContext, config: Config) -> None:
    if config.tls_session_caching:
        return
    if context.minimum_version < ssl.TLSVersion.TLSv1_3:
        raise ConfigError("tls-session-caching can only be switched off with tls-protocols TLSv1.3")
    context.num_tickets = 0


def _build_context(config: Config, protocol: int, certificate: tuple[str, str, str]) -> ssl.SSLContext:
    """Build a context with the settings that both directions share."""
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    _set_protocols(context, config.tls_protocols)
    context.set_ciphers(config.tls_ciphers or _CIPHERS_DEFAULT)
    if config.tls_ciphersuites:
        set_ciphersuites = getattr(context, "set_ciphersuites", None)  # Added in Python 3.15.
        if set_ciphersuites is None:
            raise ConfigError("tls-ciphersuites can't be set with this version of Python")
        set_ciphersuites(config.tls_ciphersuites)
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    if config.tls_ca_cert_file or config.tls_ca_cert_dir:
        context.load_verify_locations(config.tls_ca_cert_file or None, config.tls_ca_cert_dir or None)
    path, key_path, password = certificate
    context.load_cert_chain(path, key_path, password)  # Without a password, OpenSSL would prompt on the terminal.
    return context


def _build_server_context(config: Config) -> ssl.SSLContext:
    certificate = config.tls_cert_file, config.tls_key_file, config.tls_key_file_pass
    context = _build_context(config, ssl.PROTOCOL_TLS_SERVER, certificate)
    context.verify_mode = _VERIFY[config.tls_auth_clients]
    if not config.tls_prefer_server_ciphers:
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    if config.tls_dh_params_file:
        context.load_dh_params(config.tls_dh_params_file)
    _set_sessions(context, config)
    return context


def _build_client_context(config: Config) -> ssl.SSLContext:
    certificate = config.tls_cert_file, config.tls_key_file, config.tls_key_file_pass
    if config.tls_client_cert_file and config.tls_client_key_file:
        certificate = config.tls_client_cert_file, config.tls_client_key_file, config.tls_client_key_file_pass
    context = _build_context(config, ssl.PROTOCOL_TLS_CLIENT, certificate)
    authorities = config.tls_ca_cert_file, config.tls_ca_cert_dir
    context.verify_mode = ssl.CERT_REQUIRED if any(authorities) else ssl.CERT_NONE
    context.check_hostname = config.tls_check_hostname or is_system_store(*authorities)
    return context


def _check_config(config: Config) -> None:
    """Check that the required directives are set and that the files are readable. Raises ConfigError."""
    for name in ("tls-cert-file", "tls-key-file"):
        if not config.text(name):
            raise ConfigError(f"No {name} configured!")
    is_verified = config.tls_auth_clients != "no" or config.tls_cluster or config.tls_replication
    if is_verified and not config.tls_ca_cert_file and not config.tls_ca_cert_dir:
        raise ConfigError(
            "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, tls-replication or "
            "tls-auth-clients are enabled!"
        )
    for name in FILES:
        path = config.text(name)
        try:
            if path:
                with open(path, "rb"):
                    pass
        except OSError as error:
            raise ConfigError(f"{name} '{path}' can't be read: {error.strerror}") from None


def _read_versions(config: Config) -> FileVersions:
    paths = [config.text(name) for name in FILES]
    if config.tls_ca_cert_dir:  # OpenSSL reads only the files that are named after a hash.
        paths += sorted(HOST.glob(f"{glob.escape(config.tls_ca_cert_dir)}/????????.[0-9]*"))
    return read_file_versions(paths)


class Tls:
    """The `accepting` and `connecting` TLS contexts, which are None until TLS is enabled.

    Raises:
        ConfigFileError: If the initial TLS configuration is invalid.
    """

    def __init__(self, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self.accepting: ssl.SSLContext | None = None
        self.connecting: ssl.SSLContext | None = None
        self._expiries_ms: dict[str, int] = {}
        """When the loaded "server" and "client" certificates expire."""
        self._warnings: list[tuple[int, str]] = []
        """Pending expiry warnings as (time, message), soonest last."""
        self._loaded_versions: FileVersions = ()
        self._seen_versions: FileVersions = ()
        self._checked_at_ms = clock.monotonic_ms
        self._reload_error = ""
        try:
            self._configure()
        except ConfigError as error:
            raise ConfigFileError(f"Failed to configure TLS: {error}") from None
        for name in DIRECTIVES:
            self._config.on_change(name, self._configure)

    @property
    def is_enabled(self) -> bool:
        return bool(self._config.tls_port or self._config.tls_replication or self._config.tls_cluster)

    @property
    def has_expired(self) -> bool:
        """Whether a loaded certificate has expired."""
        return self.is_enabled and any(each <= self._clock.real_unix_ms for each in self._expiries_ms.values())

    def _configure(self) -> None:
        if self.is_enabled and (error := self._load()):
            log.warning("Unable to update TLS configuration: %s", error)
            raise ConfigError(f"Unable to update TLS configuration. {error}")

    def _load(self, valid_at_ms: int = 0) -> str:
        """Replace both contexts and return "", or keep them and return the error."""
        config = self._config
        paths = {"server": config.tls_cert_file, "client": config.tls_client_cert_file}
        try:
            versions = _read_versions(config)  # First, so that a change during the load causes another.
            _check_config(config)
            accepting, connecting = _build_server_context(config), _build_client_context(config)
            expiries_ms = {side: expires_ms(path) for side, path in paths.items() if path}
        except (OSError, ValueError, ConfigError) as error:
            return str(error)
        for side, expiry_ms in expiries_ms.items():
            if expiry_ms <= valid_at_ms < self._expiries_ms.get(side, 0):
                return f"{paths[side]} has expired, but the certificate in use has not"
        self.accepting, self.connecting, self._expiries_ms = accepting, connecting, expiries_ms
        self._loaded_versions = self._seen_versions = versions
        self._reload_error = ""
        self._warnings = self._plan_warnings({paths[side]: expiry_ms for side, expiry_ms in expiries_ms.items()})
        return ""

    def _plan_warnings(self, expiries_ms: dict[str, int]) -> list[tuple[int, str]]:
        found = []
        for path, expiry_ms in expiries_ms.items():
            if expiry_ms > self._clock.real_unix_ms:
                found.append((expiry_ms - EXPIRY_WARNING_MS, f"The certificate {path} expires within 14 days"))
            found.append((expiry_ms, f"The certificate {path} has expired: new TLS connections will fail"))
        return sorted(found, reverse=True)

    def cron(self) -> None:
        if self.is_enabled and self._config.tls_auto_reload_interval:
            self._check_files()
        while self._warnings and self._warnings[-1][0] <= self._clock.real_unix_ms:
            log.warning("%s. Renewing it needs no restart.", self._warnings.pop()[1])

    def _check_files(self) -> None:
        is_pending = self._seen_versions != self._loaded_versions
        interval_ms = SETTLE_MS if is_pending else self._config.tls_auto_reload_interval * 1000
        if self._clock.monotonic_ms < self._checked_at_ms + interval_ms:
            return
        self._checked_at_ms = self._clock.monotonic_ms
        before, self._seen_versions = self._seen_versions, _read_versions(self._config)
        if not is_pending or self._seen_versions != before:
            return
        if not (error := self._load(valid_at_ms=self._clock.real_unix_ms)):
            log.info("Reloaded the TLS files, which have changed.")
        elif error != self._reload_error:
            self._reload_error = error
            log.warning("Cannot load the changed TLS files: %s. Keeping the previous ones, and retrying.", error)

    def info_fields(self) -> dict[str, object]:
        """Return INFO tls, which describes the loaded certificates and not the files."""
        return {
            f"tls_{side}_cert_expires_in_seconds": max(0, expiry_ms - self._clock.real_unix_ms) // 1000
            for side, expiry_ms in self._expiries_ms.items()
        }
