"""A certificate authority for local clusters and tests.

It is not for production: the CA key is stored next to the certificates that it signs.
"""

import ipaddress
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from pyredis_cluster.node.config.kinds import quote_argument

from ..admin.connections import TlsFiles

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

VALIDITY = timedelta(days=3650)
CLOCK_SKEW = timedelta(hours=1)
"""Certificates are backdated by this much, to tolerate clock differences between machines."""


@dataclass(frozen=True, slots=True)
class IssuedCertificate:
    """The paths of a certificate and its private key."""

    certificate: Path
    key: Path


class Authority:
    """Creates `ca.crt` and `ca.key` in a directory, and signs certificates with them."""

    def __init__(self, directory: Path) -> None:
        from cryptography import x509

        self._directory = directory
        self.certificate_path = directory / "ca.crt"
        self._key = _new_key()
        self._name = _common_name("pyredis-cluster local authority")
        builder = _new_builder(self._name, self._name, self._key, VALIDITY)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        builder = builder.add_extension(_key_usage(is_authority=True), critical=True)
        self._write("ca", builder, self._key)

    def issue(self, name: str, hosts: Iterable[str] = (), *, valid: timedelta = VALIDITY) -> IssuedCertificate:
        """Write `NAME.crt` and `NAME.key`, valid for both servers and clients.

        `name` is the common name, and `hosts` are the subject alternative names.
        """
        from cryptography import x509
        from cryptography.x509.oid import ExtendedKeyUsageOID

        key = _new_key()
        builder = _new_builder(_common_name(name), self._name, key, valid)
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        builder = builder.add_extension(_key_usage(is_authority=False), critical=True)
        names = [_alternative_name(host) for host in dict.fromkeys(hosts)]
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return self._write(name, builder, key)

    def _write(self, name: str, builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey) -> IssuedCertificate:
        from cryptography import x509
        from cryptography.hazmat.primitives import hashes, serialization

        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        builder = builder.add_extension(issuer, critical=False)
        subject = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        signed = builder.add_extension(subject, critical=False).sign(self._key, hashes.SHA256())
        issued = IssuedCertificate(self._directory / f"{name}.crt", self._directory / f"{name}.key")
        issued.certificate.write_bytes(signed.public_bytes(serialization.Encoding.PEM))
        issued.key.touch(mode=0o600)
        issued.key.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        return issued


def _new_key() -> ec.EllipticCurvePrivateKey:
    """Generate a P-256 key. Its handshake costs the server a tenth as much as RSA's."""
    from cryptography.hazmat.primitives.asymmetric import ec

    return ec.generate_private_key(ec.SECP256R1())


def _common_name(name: str) -> x509.Name:
    from cryptography import x509
    from cryptography.x509.oid import NameOID

    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _new_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, valid: timedelta
) -> x509.CertificateBuilder:
    from cryptography import x509

    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(issuer).public_key(key.public_key())
    builder = builder.serial_number(x509.random_serial_number())
    now = datetime.now(UTC)
    return builder.not_valid_before(now - CLOCK_SKEW).not_valid_after(now + valid)


def _key_usage(*, is_authority: bool) -> x509.KeyUsage:
    from cryptography import x509

    return x509.KeyUsage(
        digital_signature=not is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        encipher_only=False,
        decipher_only=False,
    )


def _alternative_name(host: str) -> x509.GeneralName:
    from cryptography import x509

    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def make_certificates(directory: Path, *hosts: str) -> None:
    """Create a directory with a CA, and with certificates for the nodes on `hosts` and for their clients."""
    directory.mkdir(mode=0o700)
    authority = Authority(directory)
    authority.issue("node", ["localhost", "127.0.0.1", "::1", *hosts, socket.gethostname()])
    authority.issue("client")


def client_tls_files(directory: Path) -> TlsFiles:
    """Return the client's files in a directory of `make_certificates`."""
    return TlsFiles(str(directory / "ca.crt"), str(directory / "client.crt"), str(directory / "client.key"))


def tls_directives(directory: Path) -> list[tuple[str, str]]:
    """Return the directives that make a node use a directory of `make_certificates`."""
    files = {"cert-file": "node.crt", "key-file": "node.key", "ca-cert-file": "ca.crt"}
    paths = [(f"tls-{name}", quote_argument(str(directory / file))) for name, file in files.items()]
    return [("tls-cluster", "yes"), ("tls-replication", "yes"), ("tls-check-hostname", "yes"), *paths]
