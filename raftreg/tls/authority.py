"""Make CAs, and certificates for the HTTP API and the Raft port."""

import datetime
from collections.abc import Sequence
from enum import Enum
from ipaddress import ip_address
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID

from raftreg.config.authority import HTTPS_CA, HTTPS_CA_KEY, RAFT_CA, RAFT_CA_KEY
from raftreg.errors import ConfigurationError
from raftreg.tls.builder import certificate_builder, common_name

#: Certificates begin a little earlier, for hosts whose clock is behind.
_BACKDATED: Final = datetime.timedelta(hours=1)
#: Certificates begin as early as their CA, so that a clock that is behind stops no connection.
EARLIEST: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_LATEST: Final = datetime.datetime(2199, 1, 1, tzinfo=datetime.UTC)
_SigningKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class Role(Enum):
    """Role of a certificate's owner; its value is part of the name, as in `server.dc1.consul`."""

    SERVER = "server"
    CLIENT = "client"  #: an agent
    CLI = "cli"  #: a person or program that sends requests only


class Pair(NamedTuple):
    """A certificate and its private key, in PEM format."""

    certificate: bytes
    key: bytes


class Validity(NamedTuple):
    """Time in which a certificate is valid: from `backdated` before `now`, until `days` after."""

    now: datetime.datetime
    days: int
    backdated: datetime.timedelta = _BACKDATED

    @property
    def starts(self) -> datetime.datetime:
        """Start of the validity."""
        return self.now - self.backdated

    @property
    def ends(self) -> datetime.datetime:
        """End of the validity."""
        return self.now + datetime.timedelta(days=self.days)


def make_authority(domain: str, validity: Validity, permitted: Sequence[str] = ()) -> Pair:
    """Make a CA.

    Args:
        domain: Domain of the registry; part of the CA's name.
        validity: When the CA is valid.
        permitted: DNS domains to which its certificates are limited; () for no limit.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    subject = common_name(f"{domain[:32]} agent CA {x509.random_serial_number() % 10**16}")
    builder = certificate_builder(
        subject, key.public_key(), validity.starts, validity.ends, authority=True
    ).issuer_name(subject)
    if permitted:
        limits = x509.NameConstraints([x509.DNSName(each) for each in permitted], None)
        builder = builder.add_extension(limits, critical=True)
    return _pair(builder.sign(key, hashes.SHA256()), key)


def make_certificate(authority: Pair, role: Role, names: Sequence[str], validity: Validity) -> Pair:
    """Make a certificate.

    Args:
        authority: The CA that signs it.
        role: Decides about the permitted use.
        names: DNS names and IP addresses. The first one is the common name.
        validity: When the certificate is valid. It does not outlive the CA.

    Raises:
        ConfigurationError: The CA's files can't be used, or the CA has expired.
    """
    issuer, signer = loaded(authority)
    if validity.now >= issuer.not_valid_after_utc:
        raise ConfigurationError(f"the CA expired on {issuer.not_valid_after_utc:%Y-%m-%d}")
    key = ec.generate_private_key(ec.SECP256R1())
    subject, ends = common_name(names[0]), min(validity.ends, issuer.not_valid_after_utc)
    # An agent also serves HTTPS on its own host.
    purposes = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if role is not Role.CLI:
        purposes.append(ExtendedKeyUsageOID.SERVER_AUTH)
    builder = (
        certificate_builder(subject, key.public_key(), validity.starts, ends, authority=False)
        .issuer_name(issuer.subject)
        .add_extension(x509.SubjectAlternativeName(_general_names(names)), critical=False)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    return _pair(builder.sign(signer, hashes.SHA256()), key)


def fits(certificate: bytes, authority: Pair, names: Sequence[str], validity: Validity) -> bool:
    """Return whether a certificate in PEM format is of a CA, has these names, and lasts so long.

    It need not outlive the CA. See `make_certificate` for the arguments and the error.
    """
    issuer, _ = loaded(authority)
    found = next(iter(parsed(certificate)), None)
    if found is None or not has_issued(issuer, found):
        return False
    lasts = found.not_valid_after_utc >= min(validity.ends, issuer.not_valid_after_utc)
    wanted = x509.SubjectAlternativeName(_general_names(names))
    return lasts and any(extension.value == wanted for extension in found.extensions)


def signing_certificate(authority: Pair) -> bytes:
    """Return the certificate that belongs to the key of a CA, in PEM format."""
    return loaded(authority)[0].public_bytes(Encoding.PEM)


def limits_names(cas: bytes) -> bool:
    """Return whether one of these CAs has name constraints."""
    extensions = (extension for ca in parsed(cas) for extension in ca.extensions)
    return any(isinstance(each.value, x509.NameConstraints) for each in extensions)


def certificates_only(pem: bytes) -> bytes:
    """Return the certificates in a PEM file, without the keys that it may have."""
    return b"".join(each.public_bytes(Encoding.PEM) for each in parsed(pem))


def issuer_sha256(cas: bytes, chain: bytes) -> bytes:
    """Return the fingerprint of the CA that has issued a chain. Both are in PEM format.

    Raises:
        ConfigurationError: None of the CAs has.
    """
    issued = parsed(chain)
    for issuer in parsed(cas):
        if any(has_issued(issuer, each) for each in issued):
            return issuer.fingerprint(hashes.SHA256())
    raise ConfigurationError("ca_file in [tls] lacks the CA of cert_file: add it")


def parsed(pem: bytes) -> list[x509.Certificate]:
    """Parse certificates; none if one of them is invalid."""
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError, x509.InvalidVersion:
        return []


def has_issued(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Return whether a CA has signed a certificate."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def _general_names(names: Sequence[str]) -> list[x509.GeneralName]:
    """Convert DNS names and IP addresses for a certificate.

    Raises:
        ConfigurationError: A name has characters that DNS does not have.
    """
    found: list[x509.GeneralName] = []
    for name in names:
        try:
            found.append(x509.IPAddress(ip_address(name)))
        except ValueError:
            try:
                found.append(x509.DNSName(name))
            except ValueError:
                raise ConfigurationError(f"{name!r} is no DNS name") from None
    return found


def loaded(authority: Pair) -> tuple[x509.Certificate, _SigningKey]:
    """Parse a CA. Of several certificates, the one that belongs to the key counts."""
    try:
        certificates = x509.load_pem_x509_certificates(authority.certificate)
        key = load_pem_private_key(authority.key, None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        # The error may contain parts of the key.
        text = "the CA's certificate and key must be in PEM format, the key without a passphrase"
        raise ConfigurationError(text) from None
    if not isinstance(key, _SigningKey):
        raise ConfigurationError("the CA's key must be an EC or RSA key")
    for certificate in certificates:
        if key.public_key() == certificate.public_key():
            return certificate, key
    raise ConfigurationError("the key does not belong to the CA's certificate")


def _pair(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> Pair:
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return Pair(certificate.public_bytes(Encoding.PEM), secret)


def new_authority() -> dict[str, bytes]:
    """Make the CAs of a new cluster, by file name. They outlast it: agents need no renewal."""
    validity = Validity(EARLIEST, (_LATEST - EARLIEST).days, datetime.timedelta())
    https, raft = (make_authority(name, validity) for name in ("raftreg", "raftreg Raft"))
    return {
        HTTPS_CA: https.certificate,
        HTTPS_CA_KEY: https.key,
        RAFT_CA: raft.certificate,
        RAFT_CA_KEY: raft.key,
    }
