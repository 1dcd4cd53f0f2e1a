"""Fingerprints of the keys and CAs of the Raft port, for peers and for operators."""

import base64
import contextlib
import hashlib
import hmac
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

_HELLO_FIELD: Final = "credentials"
_DIGITS: Final = 8
#: The labels that OpenSSL reads from a file of CAs.
_CERTIFICATE: Final = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]+)")


class Credentials(msgspec.Struct, frozen=True):
    """Fingerprints of what a server authenticates with. They are no secrets.

    Attributes:
        accepts: The shared keys, or the CAs, by which it accepts peers.
        uses: Its first shared key, or the one of these CAs that signed its certificate; "" if none
            of them signed it directly.
    """

    accepts: tuple[str, ...] = ()
    uses: str = ""

    @classmethod
    def of_keys(cls, keys: Sequence[bytes]) -> Credentials:
        """Describe shared keys, each by the start of a MAC that serves no other purpose."""
        macs = [hmac.digest(key, b"raftreg key fingerprint", "sha256") for key in keys]
        accepts = tuple(mac.hex()[:_DIGITS] for mac in macs)
        return cls(accepts, accepts[0] if accepts else "")

    @classmethod
    def of_certificates(cls, cas_pem: bytes, own_pem: bytes) -> Credentials:
        """Describe CAs, each by the start of its SHA-256. Raises `ValueError` for invalid PEM."""
        cas = {hashlib.sha256(ca).hexdigest()[:_DIGITS]: ca for ca in _certificates(cas_pem)}
        own = _certificates(own_pem)[:1]
        issuers = (name for name, ca in cas.items() if own and _has_signed(ca, own[0]))
        return cls(tuple(cas), next(issuers, ""))

    @classmethod
    def of_hello(cls, hello: Mapping[str, Any] | None) -> Credentials:
        """Return the credentials in a hello; empty ones if it has no valid ones."""
        with contextlib.suppress(msgspec.ValidationError):
            return msgspec.convert((hello or {}).get(_HELLO_FIELD), cls)
        return cls()

    def hello_fields(self) -> dict[str, Any]:
        """Return the fields for a hello; none without keys or CAs."""
        return {_HELLO_FIELD: msgspec.to_builtins(self)} if self.accepts else {}

    def __str__(self) -> str:
        if not self.accepts:
            return "unknown"
        return f"accepts {' '.join(self.accepts)}, uses {self.uses or 'another'}"


def _certificates(pem: bytes) -> list[bytes]:
    """Return the certificates of a PEM file in DER."""
    return [base64.b64decode(text) for text in _CERTIFICATE.findall(pem)]


def _has_signed(ca: bytes, certificate: bytes) -> bool:
    """Return whether a CA has issued a certificate; False if one of them can't be parsed."""
    try:
        issuer = x509.load_der_x509_certificate(ca)
        x509.load_der_x509_certificate(certificate).verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion:
        return False
    return True
