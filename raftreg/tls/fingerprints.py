"""Finds CAs in PEM format by their SHA-256. Every agent does that, so it needs no cryptography."""

import binascii
import hashlib
import re
import ssl
from typing import Final

#: Start of a comment in a file of CAs. By it a host knows an old invitation of its own cluster.
REPLACES: Final = b"# Replaces "
_CERTIFICATE: Final = re.compile(rb"-----BEGIN (?:X509 )?CERTIFICATE-----([^-]+)-----END ")


def der_certificates(pem: bytes) -> list[bytes]:
    """Return the certificates in DER format, unparsed; none if one of them is not base64."""
    try:
        return [binascii.a2b_base64(each) for each in _CERTIFICATE.findall(pem)]
    except binascii.Error:
        return []


def fingerprints(cas: bytes) -> list[str]:
    """Return the start of the SHA-256 of each CA."""
    return [hashlib.sha256(ca).hexdigest()[:8] for ca in der_certificates(cas)]


def with_sha256(cas: bytes, sha256: bytes) -> bytes:
    """Return the certificate with a fingerprint in PEM format; empty if there is none."""
    found = (ca for ca in der_certificates(cas) if hashlib.sha256(ca).digest() == sha256)
    return next(map(ssl.DER_cert_to_PEM_cert, found), "").encode()


def replaces(sha256: bytes) -> bytes:
    """Return the line by which a file of CAs names a former CA."""
    return REPLACES + sha256.hex().encode() + b"\n"


def is_known(trusted: bytes, sha256: bytes) -> bool:
    """Return whether a file of CAs has the CA with this fingerprint, or has replaced it."""
    return replaces(sha256) in trusted or bool(with_sha256(trusted, sha256))
