"""How a CA of HTTPS hands over to the next one. All certificates are in PEM format.

The old CA signs the key of the new one (a cross-certificate, RFC 5280, 3.2), and servers send that
with their own certificate. So a client with the old CA still verifies them. It may then replace its
CA by the successor. No CA signs its predecessor, so no server can lead a client back.
"""

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from raftreg.tls.authority import Pair, has_issued, loaded, parsed
from raftreg.tls.builder import certificate_builder
from raftreg.tls.fingerprints import REPLACES, replaces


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
    earlier = (line + b"\n" for line in trusted.splitlines() if line.startswith(REPLACES))
    return b"".join((*earlier, notes, *(ca.public_bytes(Encoding.PEM) for ca in cas)))
