"""Keys and certificate requests for leaves.

A service needs a key every two days, but cryptography would take 11 MiB for good. So a short-lived
copy of the agent loads it, which takes about 0.1 s for each key (ADR 54).
"""

# ruff: noqa: PLC0415
import sys
from functools import partial

import msgspec

from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.runtime.forked import run_forked
from raftreg.runtime.late_imports import late_import


def new_key(identity: ServiceIdentity) -> tuple[str, str]:
    """Return a new private key and its certificate request (PKCS 10), both in PEM format.

    The call is too slow for the event loop. Raises `NotLoaded`.
    """
    make = partial(_key_and_request, identity.uri)
    with late_import("cryptography"):
        # Once the library is loaded, a copy saves nothing, and another thread may hold its locks.
        made = make() if "cryptography" in sys.modules else run_forked(make)
    return msgspec.json.decode(made, type=tuple[str, str])


def _key_and_request(uri: str) -> str:
    """Return the two as a JSON array."""
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    key = ec.generate_private_key(ec.SECP256R1())
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name([]))
        .add_extension(names, critical=True)
        .sign(key, SHA256())
    )
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    return msgspec.json.encode([pem.decode(), request.public_bytes(Encoding.PEM).decode()]).decode()
