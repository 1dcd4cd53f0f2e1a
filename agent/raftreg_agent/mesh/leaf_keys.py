"""Keys and certificate requests for leaves.

The first key loads cryptography, which takes 9 MiB. A host without sidecars never needs it.
"""

# ruff: noqa: PLC0415
from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.runtime.late_imports import late_import


def new_key(identity: ServiceIdentity) -> tuple[str, str]:
    """Return a new private key and its certificate request (PKCS 10), both in PEM format.

    The first call is too slow for the event loop. Raises `NotLoaded`.
    """
    with late_import("cryptography"):  # it imports more of itself during the calls
        from cryptography import x509
        from cryptography.hazmat.primitives.asymmetric import ec
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.serialization import (
            Encoding,
            NoEncryption,
            PrivateFormat,
        )

        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.UniformResourceIdentifier(identity.uri)
        request = (
            x509.CertificateSigningRequestBuilder()
            .subject_name(x509.Name([]))
            .add_extension(x509.SubjectAlternativeName([name]), critical=True)
            .sign(key, SHA256())
        )
        pem = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        return pem.decode(), request.public_bytes(Encoding.PEM).decode()


def validity_s(chain: str) -> tuple[float, float]:
    """Return start and end of the certificate for a `new_key`, in seconds since the Unix epoch."""
    from cryptography import x509

    leaf = x509.load_pem_x509_certificates(chain.encode())[0]
    return leaf.not_valid_before_utc.timestamp(), leaf.not_valid_after_utc.timestamp()
