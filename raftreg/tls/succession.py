"""How a CA of HTTPS hands over to the next one. All certificates are in PEM format.

The old CA signs the key of the new one (a cross-certificate, RFC 5280, 3.2), and servers send that
with their own certificate. So a client with the old CA still verifies them. It may then replace its
CA by the successor. No CA signs its predecessor, so no server can lead a client back.
"""

from __future__ import annotations

from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from raftreg.tls.authority import Pair, has_issued, loaded, parsed, with_sha256
from raftreg.tls.builder import certificate_builder

#: Start of a comment in a file of CAs. By it a host knows an old invitation of its own cluster.
_REPLACES: Final = b"# Replaces "


def cross_signed(old: Pair, new: Pair) -> bytes:
    """Return a certificate of the old CA for the name and the key of the new one."""
    (issuer, signer), (root, _) = loaded(old), loaded(new)
    validity = root.not_valid_before_utc, root.not_valid_after_utc
    key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    builder = certificate_builder(root.subject, root.public_key(), *validity, authority=True)
    builder = builder.issuer_name(issuer.subject).add_extension(key_id, critical=False)
    return builder.sign(signer, hashes.SHA256()).public_bytes(Encoding.PEM)


def followed(trusted: bytes, history: bytes) -> bytes:
    """Replace each trusted CA by its last successor. Without any, return `trusted` as it is.

    Args:
        trusted: Content of a file of CAs.
        history: CAs and their cross-certificates, the oldest first.
    """
    offered, cas = parsed(history), parsed(trusted)
    roots = [each for each in offered if each.subject == each.issuer]
    notes = b""
    for link in (each for each in offered if each not in roots):
        old = next((ca for ca in cas if has_issued(ca, link)), None)
        new = next((root for root in roots if root.public_key() == link.public_key()), None)
        if old is not None and new is not None:
            cas = [*(ca for ca in cas if ca not in (old, new)), new]
            notes += replaces(old.fingerprint(hashes.SHA256()))
    if not notes:
        return trusted
    earlier = (line + b"\n" for line in trusted.splitlines() if line.startswith(_REPLACES))
    return b"".join((*earlier, notes, *(ca.public_bytes(Encoding.PEM) for ca in cas)))


def replaces(sha256: bytes) -> bytes:
    """Return the line by which a file of CAs names a former CA."""
    return _REPLACES + sha256.hex().encode() + b"\n"


def is_known(trusted: bytes, sha256: bytes) -> bool:
    """Return whether a file of CAs has the CA with this fingerprint, or has replaced it."""
    return replaces(sha256) in trusted or bool(with_sha256(trusted, sha256))


def fingerprints(cas: bytes) -> list[str]:
    """Return the start of the SHA-256 of each CA."""
    return [ca.fingerprint(hashes.SHA256()).hex()[:8] for ca in parsed(cas)]
