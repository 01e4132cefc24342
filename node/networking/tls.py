"""TLS contexts for incoming and outgoing connections, built from the `tls-*` directives.

Contexts are rebuilt when the configuration changes. If that fails, the previous ones stay in use. Existing connections
are unaffected. A directive that Python's `ssl` module cannot honor is rejected by name.
"""

from __future__ import annotations

import logging
import ssl
import warnings

from ..config.config import Config, ConfigFileError
from ..config.kinds import ConfigError
from ..host.clock import Clock
from .certificates import expires_ms

log = logging.getLogger("pyredis")

EXPIRY_WARNING_MS = 14 * 24 * 3600 * 1000
"""How long before a certificate expires a warning is logged. A second one follows at expiry."""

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
    *("tls-session-caching", "tls-replication", "tls-cluster", "tls-port"),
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
    context.check_hostname = False  # As in Redis, any certificate signed by the CA is accepted.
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
    context.verify_mode = ssl.CERT_REQUIRED if config.tls_ca_cert_file or config.tls_ca_cert_dir else ssl.CERT_NONE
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
        self._expiries: list[tuple[int, str]] = []
        """Pending expiry warnings as (time, message), soonest last."""
        try:
            self._configure()
        except ConfigError as error:
            raise ConfigFileError(f"Failed to configure TLS: {error}") from None
        for name in DIRECTIVES:
            self._config.on_change(name, self._configure)

    def _configure(self) -> None:
        config = self._config
        if not (config.tls_port or config.tls_replication or config.tls_cluster):
            return
        try:
            _check_config(config)
            accepting, connecting = _build_server_context(config), _build_client_context(config)
            expiries = self._read_expiries()
        except (OSError, ValueError, ConfigError) as error:
            log.warning("Unable to update TLS configuration: %s", error)
            raise ConfigError(f"Unable to update TLS configuration. {error}") from None
        self.accepting, self.connecting, self._expiries = accepting, connecting, expiries

    def _read_expiries(self) -> list[tuple[int, str]]:
        config, found = self._config, []
        for path in {config.tls_cert_file, config.tls_client_cert_file} - {""}:
            expiry_ms = expires_ms(path)
            if expiry_ms > self._clock.real_unix_ms:
                found.append((expiry_ms - EXPIRY_WARNING_MS, f"The certificate {path} expires within 14 days"))
            found.append((expiry_ms, f"The certificate {path} has expired: new TLS connections will fail"))
        return sorted(found, reverse=True)

    def cron(self) -> None:
        while self._expiries and self._expiries[-1][0] <= self._clock.real_unix_ms:
            log.warning("%s. Use CONFIG SET tls-cert-file to replace it without a restart.", self._expiries.pop()[1])
