"""Roots of other datacenters as untrusted input. See also tests/envoy/test_datacenters.py."""

import datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from raftreg.errors import InvalidRequest
from raftreg.runtime.clock import SystemClock
from raftreg.server.datacenters.anchors import constrained
from raftreg.server.mesh.certificates import key_ids, new_root, pem_of
from raftreg.tls.builder import certificate_builder, common_name


def root(name: str, key_id: x509.SubjectKeyIdentifier | None = None) -> str:
    """Return a root as another program makes it."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    subject = common_name(name)
    builder = certificate_builder(
        subject, key.public_key(), now, now, authority=True, key_id=key_id
    )
    return pem_of(builder.issuer_name(subject).sign(key, hashes.SHA256()))


def test_roots_that_could_disturb_others_are_refused() -> None:
    local, now_s = root("company"), SystemClock().wall()
    assert constrained([root("company")], "east.consul", now_s, [local]).count("BEGIN") == 2
    assert constrained([], "east.consul", now_s) == ""
    for reason, roots in {
        "PEM": ["text"],
        "the same root": [local],
        "a hash of the key": [root("company", *key_ids([local]))],
        "another trust domain": [new_root("south", now_s=now_s, ttl_s=9).certificate],
        "printable": [root("a\uffff")],
        "exceed": [root(f"{number:064}") for number in range(16)],
    }.items():
        with pytest.raises(InvalidRequest, match=reason):
            constrained(roots, "east.consul", now_s, [local])
