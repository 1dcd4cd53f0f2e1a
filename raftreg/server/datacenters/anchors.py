"""Make the certificates by which proxies verify the sidecars of another datacenter.

A proxy that trusted a foreign root would accept local identities from it. So the name and key of
each root are signed again, under a name constraint for its trust domain (RFC 5280, 4.2.1.10). The
signer is a new anchor whose key is discarded: a signature of the local root would stay valid after
the removal of the datacenter.

OpenSSL takes the first trusted certificate with the name and key id of an issuer, and tries no
second one. A foreign root must therefore not have the key id of any other trusted certificate.
"""

import datetime
import hashlib
import ssl
from collections.abc import Iterable, Sequence
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from raftreg.errors import InvalidRequest
from raftreg.server.mesh.certificates import key_id, key_ids, pem_of
from raftreg.tls.builder import certificate_builder, common_name

#: Envoy sends the subjects of all trusted certificates in one handshake message.
SUBJECTS_BYTES_MAX: Final = 1024
_KEY_ID_BYTES_MIN: Final = 20
_MALFORMED: Final = (
    ValueError,
    TypeError,
    KeyError,
    InvalidSignature,
    UnsupportedAlgorithm,
    ssl.SSLError,
    x509.DuplicateExtension,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
)


def constrained(
    roots: Sequence[str], trust_domain: str, now_s: float, in_use: Iterable[str] = ()
) -> str:
    """Return a new anchor and the constrained roots in PEM format; "" if there are no roots.

    Args:
        roots: Roots of the other datacenter in PEM format. They are untrusted input.
        trust_domain: Its trust domain.
        now_s: Seconds since the Unix epoch.
        in_use: The local roots, and `trusted` of all third datacenters.

    Raises:
        InvalidRequest: A root is malformed, or could disturb the verification of other peers.
    """
    taken = key_ids(in_use)
    try:
        checked = [_checked(pem, trust_domain) for pem in roots]
        if any(key_id(root) in taken for root in checked):
            raise ValueError("two datacenters have the same root; rotate one of them")
        if sum(map(len, {_subject(root).public_bytes() for root in checked})) > SUBJECTS_BYTES_MAX:
            raise ValueError(f"their subjects exceed {SUBJECTS_BYTES_MAX} bytes")
        return _anchored(checked, trust_domain, now_s) if checked else ""
    except _MALFORMED as error:
        reason = str(error)[:200] or type(error).__name__
        raise InvalidRequest(f"the mesh roots of {trust_domain} can't be used: {reason}") from error


def _checked(pem: str, trust_domain: str) -> x509.Certificate:
    """Parse a root. Raises one of `_MALFORMED` if it is not acceptable."""
    root = x509.load_pem_x509_certificate(pem.encode())
    key = root.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(
        key.curve, ec.SECP256R1 | ec.SECP384R1
    ):
        raise TypeError("the key must be an EC key on P-256 or P-384")
    root.verify_directly_issued_by(root)
    # The methods of RFC 5280 (4.2.1.2) and RFC 7093.
    point = key.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    whole = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    digests = (hashlib.new(h, data).digest() for h in ("sha1", "sha256") for data in (point, whole))
    stated = key_id(root).digest
    if len(stated) < _KEY_ID_BYTES_MIN or not any(each.startswith(stated) for each in digests):
        raise ValueError("the subject key id must be a hash of the key")
    # Roots are public: a datacenter could send the new root of a third one before its owner does.
    own = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(f"spiffe://{trust_domain}")])
    generated = root.subject.rfc4514_string().startswith("CN=raftreg CA ")
    if generated and all(each.value != own for each in root.extensions):
        raise ValueError("a root belongs to another trust domain")
    return root


def _subject(root: x509.Certificate) -> x509.Name:
    """Return the subject in the default string types, which every TLS library reads."""
    values = [each.value for each in root.subject]
    if not values or not all(isinstance(value, str) and value.isprintable() for value in values):
        raise ValueError("the subject must be printable text")
    return x509.Name(
        x509.RelativeDistinguishedName(x509.NameAttribute(each.oid, each.value) for each in part)
        for part in root.subject.rdns
    )


def _anchored(roots: Sequence[x509.Certificate], trust_domain: str, now_s: float) -> str:
    """Sign the roots by a new anchor. None of their extensions is copied but the key id."""
    key = ec.generate_private_key(ec.SECP256R1())
    signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    name = common_name(f"raftreg anchor {x509.random_serial_number():x}")
    only = x509.NameConstraints([x509.UniformResourceIdentifier(trust_domain)], None)
    periods = [(root.not_valid_before_utc, root.not_valid_after_utc) for root in roots]
    times = [datetime.datetime.fromtimestamp(now_s, datetime.UTC), *(t for p in periods for t in p)]
    builders = [certificate_builder(name, key.public_key(), min(times), max(times), authority=True)]
    builders += [
        certificate_builder(
            _subject(root), root.public_key(), *period, authority=True, key_id=key_id(root)
        )
        for root, period in zip(roots, periods, strict=True)
    ]
    trusted = "".join(
        pem_of(
            builder.issuer_name(name)
            .add_extension(signer, critical=False)
            .add_extension(only, critical=True)
            .sign(key, hashes.SHA256())
        )
        for builder in builders
    )
    ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=trusted)
    return trusted
