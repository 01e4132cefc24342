"""Read the expiry time and the user names from X.509 certificates."""

import ssl
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

_INTEGER, _SEQUENCE, _UTC_TIME = 0x02, 0x30, 0x17
_LONG_FORM = 0x80
_PEM_END = "-----END CERTIFICATE-----"


def _elements(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and content of each DER element in `data`."""
    offset = 0
    while offset < len(data):
        tag, length = data[offset], data[offset + 1]
        offset += 2
        if length & _LONG_FORM:
            size = length & ~_LONG_FORM
            length = int.from_bytes(data[offset : offset + size], "big")
            offset += size
        yield tag, data[offset : offset + length]
        offset += length


def expires_ms(path: str) -> int:
    """Return when the first certificate in a PEM file expires, in Unix milliseconds (RFC 5280, 4.1.2.5).

    The `ssl` module only exposes this for a peer's certificate.

    Raises:
        OSError: If the file cannot be read.
        ValueError: If it does not contain a certificate.
    """
    text = Path(path).read_text("ascii", "replace")
    begin, end = text.find("-----BEGIN CERTIFICATE-----"), text.find(_PEM_END)
    try:
        _, certificate = next(_elements(ssl.PEM_cert_to_DER_cert(text[begin : end + len(_PEM_END)])))
        _, content = next(_elements(certificate))
        fields = [value for tag, value in _elements(content) if tag == _SEQUENCE]
        _, (tag, value) = _elements(fields[2])  # The validity period follows the signature algorithm and the issuer.
    except (IndexError, StopIteration) as error:
        raise ValueError(f"{path} is not a certificate") from error
    when = value.decode("ascii")
    if tag == _UTC_TIME:
        when = ("20" if when < "50" else "19") + when
    return int(datetime.strptime(when, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp() * 1000)


def names_in(certificate: Mapping[str, Any], field: str) -> list[bytes]:
    """Return the common name from a `getpeercert()` result, or its URI alternative names if `field` is "URI"."""
    if field == "URI":
        return [value.encode() for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    parts = [part for parts in certificate.get("subject", ()) for part in parts]
    return [value.encode() for name, value in parts if name == "commonName"][:1]
