"""The fields and extensions that all of raftreg's X.509 certificates have (RFC 5280)."""

import datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import NameOID

_COMMON_NAME_BYTES_MAX: Final = 64  #: RFC 5280, A.1: ub-common-name


def common_name(text: str) -> x509.Name:
    """Return a subject with this common name, cut to the permitted length."""
    fitting = text.encode()[:_COMMON_NAME_BYTES_MAX].decode(errors="ignore")
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, fitting)])


def certificate_builder(
    subject: x509.Name,
    public_key: CertificatePublicKeyTypes,
    starts: datetime.datetime,
    ends: datetime.datetime,
    *,
    authority: bool,
    key_encipherment: bool = False,
    key_id: x509.SubjectKeyIdentifier | None = None,
) -> x509.CertificateBuilder:
    """Start a certificate; the caller adds the issuer and the names, and signs it.

    Args:
        subject: Its owner.
        public_key: Key of the owner.
        starts: Start of its validity.
        ends: End of its validity.
        authority: The key may sign certificates.
        key_encipherment: The key may encrypt other keys, as RSA keys do in TLS 1.2.
        key_id: Id of the key; None for its SHA-1 hash.
    """
    key_id = key_id or x509.SubjectKeyIdentifier.from_public_key(public_key)
    usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=key_encipherment,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=authority,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(starts)
        .not_valid_after(ends)
        .add_extension(x509.BasicConstraints(ca=authority, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(key_id, critical=False)
    )
