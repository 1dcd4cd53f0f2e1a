"""Make the mesh's certificates: roots, cross-signed roots, and leaf certificates of services.

X.509 by RFC 5280; identities by SPIFFE's X509-SVID
(https://github.com/spiffe/spiffe/blob/main/standards/X509-SVID.md): one URI, no subject needed,
`digitalSignature` for leaves, `keyCertSign` and `cRLSign` for authorities.
"""

import datetime
from collections.abc import Iterable

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from raftreg.config.certificate_ends import last_end_s
from raftreg.core.mesh.connect_ca import Root, SecretText
from raftreg.core.mesh.spiffe import ServiceIdentity, parse_service
from raftreg.errors import InvalidRequest, Rejected
from raftreg.mesh.clock_offset import BACKDATED_S
from raftreg.tls.builder import certificate_builder, common_name

RSA_BITS_MIN = 2048
PEM_BYTES_MAX = 64 * 1024

_CURVES: dict[int, type[ec.EllipticCurve]] = {256: ec.SECP256R1, 384: ec.SECP384R1}
_PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey


class Leaf(msgspec.Struct, frozen=True):
    """A certificate of a service.

    Attributes:
        certificate: PEM: the leaf, then the root as cross-signed by the previous root while valid.
        serial: Hex digits with colons.
        valid_after, valid_before: Seconds since the epoch.
    """

    certificate: str
    serial: str
    identity: ServiceIdentity
    valid_after: int
    valid_before: int


def new_root(
    cluster_id: str, *, now_s: float, ttl_s: float, bits: int = 256, previous: Root | None = None
) -> Root:
    """Make a root with a new key.

    Args:
        cluster_id: Names the trust domain.
        now_s: Seconds since the epoch.
        ttl_s: Lifetime in seconds.
        bits: Size of the elliptic curve: 256 or 384.
        previous: The active root, which cross-signs the new one.
    """
    key = ec.generate_private_key(_CURVES[bits]())
    subject = _subject(cluster_id)
    uri = x509.UniformResourceIdentifier(f"spiffe://{cluster_id}.consul")
    certificate = (
        _builder(subject, key.public_key(), now_s, now_s + ttl_s, authority=True)
        .issuer_name(subject)
        .add_extension(x509.SubjectAlternativeName([uri]), critical=False)
        .sign(key, hashes.SHA256())
    )
    return _root(certificate, key, previous)


def is_generated(root: Root, cluster_id: str) -> bool:
    """Report whether a root was made by `new_root`; False for an imported one."""
    return is_generated_pem(root.certificate, cluster_id)


def is_generated_pem(certificate: str, cluster_id: str) -> bool:
    """Do the same as `is_generated` for the certificate of a root."""
    return x509.load_pem_x509_certificate(certificate.encode()).subject == _subject(cluster_id)


def import_root(certificate_pem: str, key_pem: str, *, previous: Root | None = None) -> Root:
    """Import a root that was made elsewhere.

    Raises:
        InvalidRequest: It is not the certificate of a self-signed authority, or the key does not
            belong to it.
    """
    try:
        certificate = x509.load_pem_x509_certificate(certificate_pem.encode())
        key = serialization.load_pem_private_key(key_pem.encode(), None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        # The error may contain parts of the key, so its text is not returned.
        raise InvalidRequest("RootCert and PrivateKey must be PEM, the key unencrypted") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.curve.key_size not in _CURVES:
        raise InvalidRequest("PrivateKey must be an EC key on P-256 or P-384")
    if _public_bytes(certificate.public_key()) != _public_bytes(key.public_key()):
        raise InvalidRequest("PrivateKey does not belong to RootCert")
    if not _is_authority(certificate):
        raise InvalidRequest(
            "RootCert is not a CA certificate (basicConstraints CA, keyUsage keyCertSign)"
        )
    if not _signs_itself(certificate):
        raise InvalidRequest("RootCert must be self-signed: proxies trust only root certificates")
    return _root(certificate, key, previous)


def sign_leaf(
    root: Root, csr_pem: str, *, trust_domain: str, datacenter: str, now_s: float, ttl_s: float
) -> Leaf:
    """Sign the certificate request of a service.

    Raises:
        InvalidRequest: The request is invalid, or for another trust domain or datacenter.
        Rejected: The root has expired.
    """
    if now_s >= root.not_after:
        raise Rejected(
            "the mesh's root certificate has expired: set a new one, or have one made "
            "(PUT /v1/connect/ca/configuration with Rotate)"
        )
    csr = _request(csr_pem)
    identity = _identity(csr)
    if (identity.trust_domain, identity.datacenter.lower()) != (trust_domain, datacenter.lower()):
        raise InvalidRequest(
            f"SPIFFE ID in CSR is for trust domain {identity.trust_domain}, datacenter "
            f"{identity.datacenter}; this is {trust_domain}, {datacenter}"
        )
    key = _signing_key(root)
    issuer = x509.load_pem_x509_certificate(root.certificate.encode())
    ends_s = min(now_s + ttl_s, root.not_after)
    public_key = csr.public_key()
    assert isinstance(public_key, _PublicKey)
    certificate = (
        _builder(common_name(identity.service), public_key, now_s, ends_s, authority=False)
        .issuer_name(issuer.subject)
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(identity.uri)]),
            critical=False,
        )
        .add_extension(
            x509.ExtendedKeyUsage(
                [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]
            ),
            critical=False,
        )
        .add_extension(_signed_by(issuer), critical=False)
        .sign(key, hashes.SHA256())
    )
    # The cross-signed root ends with the previous one. A peer may refuse a chain with it then.
    is_chained = now_s < (last_end_s(root.cross_signed) or 0)
    return Leaf(
        certificate=pem_of(certificate) + (root.cross_signed if is_chained else ""),
        serial=hex_with_colons(certificate.serial_number.to_bytes(20)),
        identity=identity,
        valid_after=_epoch(certificate.not_valid_before_utc),
        valid_before=_epoch(certificate.not_valid_after_utc),
    )


def hex_with_colons(data: bytes) -> str:
    """Format bytes as certificates show them: `0a:1b:…`."""
    return data.hex(":")


# -- parts -----------------------------------------------------------------------------------------


def _root(
    certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey, previous: Root | None
) -> Root:
    """Return a certificate with its key as it is replicated, cross-signed by the previous root."""
    return Root(
        id=hex_with_colons(certificate.fingerprint(hashes.SHA1())),
        name="Raftreg CA Root Cert",
        serial=certificate.serial_number % (1 << 63),
        certificate=pem_of(certificate),
        key=SecretText(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            ).decode()
        ),
        signing_key_id=hex_with_colons(key_id(certificate).digest),
        not_before=_epoch(certificate.not_valid_before_utc),
        not_after=_epoch(certificate.not_valid_after_utc),
        cross_signed="" if previous is None else _cross_signed(certificate, previous),
        key_bits=key.curve.key_size,
    )


def _cross_signed(certificate: x509.Certificate, previous: Root) -> str:
    """Sign the new root's name and key with the previous root; "" if that has expired."""
    issuer = x509.load_pem_x509_certificate(previous.certificate.encode())
    key = _signing_key(previous)
    ends = min(certificate.not_valid_after_utc, issuer.not_valid_after_utc)
    if ends <= certificate.not_valid_before_utc:
        return ""
    builder = (
        x509.CertificateBuilder()
        .subject_name(certificate.subject)
        .issuer_name(issuer.subject)
        .public_key(certificate.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(certificate.not_valid_before_utc)
        .not_valid_after(ends)
    )
    for extension in certificate.extensions:
        if not isinstance(extension.value, x509.AuthorityKeyIdentifier):
            builder = builder.add_extension(extension.value, critical=extension.critical)
    builder = builder.add_extension(_signed_by(issuer), critical=False)
    return pem_of(builder.sign(key, hashes.SHA256()))


def _subject(cluster_id: str) -> x509.Name:
    return common_name(f"raftreg CA {cluster_id.partition('-')[0]}")


def key_id(certificate: x509.Certificate) -> x509.SubjectKeyIdentifier:
    """Return the id of a certificate's key.

    An imported certificate may hold another id than the SHA-1 hash: Consul's and Go's do.
    """
    try:
        return certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        return x509.SubjectKeyIdentifier.from_public_key(certificate.public_key())


def key_ids(bundles: Iterable[str]) -> set[x509.SubjectKeyIdentifier]:
    """Return the key ids of all certificates in texts of PEM format."""
    parsed = (x509.load_pem_x509_certificates(pem.encode()) for pem in bundles if pem)
    return {key_id(each) for bundle in parsed for each in bundle}


def _signed_by(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """Name the issuer's key as the issuer does, or OpenSSL does not find it (RFC 5280, 4.2.1.1)."""
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id(issuer))


def _builder(
    subject: x509.Name, public_key: _PublicKey, starts_s: float, ends_s: float, *, authority: bool
) -> x509.CertificateBuilder:
    """Start a certificate. It is valid a little earlier, for hosts whose clock is behind."""
    starts, ends = _datetime(starts_s - BACKDATED_S), _datetime(ends_s)
    return certificate_builder(
        subject, public_key, starts, ends, authority=authority, key_encipherment=not authority
    )


def requested_service(csr_pem: str) -> str:
    """Return the service that a certificate request is for.

    Raises:
        InvalidRequest: The request is invalid.
    """
    return _identity(_request(csr_pem)).service


def _request(csr_pem: str) -> x509.CertificateSigningRequest:
    """Parse a certificate request, and check its signature and the strength of its key."""
    try:
        csr = x509.load_pem_x509_csr(csr_pem.encode())
        sound = csr.is_signature_valid
        public_key = csr.public_key()
    except (ValueError, UnsupportedAlgorithm, InvalidSignature) as error:
        raise InvalidRequest(f"CSR can't be read: {str(error)[:200]}") from error
    if not sound:
        raise InvalidRequest("CSR is not signed by its own key")
    if isinstance(public_key, rsa.RSAPublicKey):
        strong = public_key.key_size >= RSA_BITS_MIN
    else:
        strong = isinstance(public_key, ed25519.Ed25519PublicKey) or (
            isinstance(public_key, ec.EllipticCurvePublicKey) and public_key.key_size >= 256
        )
    if not strong:
        raise InvalidRequest("the key in CSR must be EC of 256 bits, Ed25519, or RSA of 2048 bits")
    return csr


def _identity(csr: x509.CertificateSigningRequest) -> ServiceIdentity:
    """Return the SPIFFE identity in a certificate request."""
    try:
        names = csr.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
        if len(uris) != 1 or len(names) != 1:
            raise InvalidRequest("CSR must have one subject alternative name, a URI")
        return parse_service(uris[0])
    except (ValueError, x509.ExtensionNotFound, x509.DuplicateExtension) as error:
        raise InvalidRequest(f"CSR holds no SPIFFE ID of a service: {str(error)[:200]}") from error


def _is_authority(certificate: x509.Certificate) -> bool:
    """Report whether a certificate may sign others. One that can't be parsed may not."""
    try:
        extensions = certificate.extensions
        constraints = extensions.get_extension_for_class(x509.BasicConstraints).value
        usage = extensions.get_extension_for_class(x509.KeyUsage).value
    except ValueError, x509.ExtensionNotFound, x509.DuplicateExtension:
        return False
    return constraints.ca and usage.key_cert_sign


def _signs_itself(certificate: x509.Certificate) -> bool:
    """Report whether a certificate is signed by its own key."""
    try:
        certificate.verify_directly_issued_by(certificate)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _signing_key(root: Root) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(root.key.value.encode(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return key


def _public_bytes(key: object) -> bytes:
    """Encode a public key, to compare it."""
    assert hasattr(key, "public_bytes")
    raw: bytes = key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return raw


def pem_of(certificate: x509.Certificate) -> str:
    """Return a certificate in PEM format."""
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _datetime(seconds: float) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(int(seconds), datetime.UTC)


def _epoch(moment: datetime.datetime) -> int:
    return int(moment.timestamp())
