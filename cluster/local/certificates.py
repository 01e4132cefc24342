"""A certificate authority for local clusters and tests, made with the package `cryptography` (the extra `tls`).

It is for one machine's use: its key lies beside what it has signed.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from ..errors import LaunchError

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

VALID = timedelta(days=3650)
CLOCK_SKEW = timedelta(hours=1)
"""Certificates are valid since then: the clocks of machines and containers differ."""


@dataclass(frozen=True, slots=True)
class Issued:
    """A certificate and its key, as files."""

    certificate: Path
    key: Path


class Authority:
    """Authority(directory): makes `ca.crt` and `ca.key` there; `issue` signs with them. LaunchError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.certificate_path = directory / "ca.crt"
        try:
            from cryptography import x509
        except ImportError:
            raise LaunchError(
                "certificates are made by the package cryptography: pip install 'pyredis-cluster[tls]'"
            ) from None
        self._key = _new_key()
        self._name = _named("pyredis-cluster local authority")
        builder = _unsigned(self._name, self._name, self._key, VALID)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        builder = builder.add_extension(_key_usage(is_authority=True), critical=True)
        self._write("ca", builder, self._key)

    def issue(self, name: str, hosts: Iterable[str] = (), *, valid: timedelta = VALID) -> Issued:
        """issue("node", ["localhost", "127.0.0.1"]) -> Issued: `node.crt` and `node.key`, for a server or a client.

        `name` is the certificate's common name, `hosts` where a server is.
        """
        from cryptography import x509
        from cryptography.x509.oid import ExtendedKeyUsageOID

        key = _new_key()
        builder = _unsigned(_named(name), self._name, key, valid)
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        builder = builder.add_extension(_key_usage(is_authority=False), critical=True)
        names = [_alternative(host) for host in dict.fromkeys(hosts)]
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return self._write(name, builder, key)

    def _write(self, name: str, builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey) -> Issued:
        from cryptography import x509
        from cryptography.hazmat.primitives import hashes, serialization

        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        builder = builder.add_extension(issuer, critical=False)
        subject = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        signed = builder.add_extension(subject, critical=False).sign(self._key, hashes.SHA256())
        issued = Issued(self._directory / f"{name}.crt", self._directory / f"{name}.key")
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
    """On P-256: a handshake costs a server a tenth of what RSA's does."""
    from cryptography.hazmat.primitives.asymmetric import ec

    return ec.generate_private_key(ec.SECP256R1())


def _named(name: str) -> x509.Name:
    from cryptography import x509
    from cryptography.x509.oid import NameOID

    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _unsigned(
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


def _alternative(host: str) -> x509.GeneralName:
    from cryptography import x509

    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
