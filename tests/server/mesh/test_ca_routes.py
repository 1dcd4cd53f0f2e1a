"""/v1/connect/ca on a real server, with certificates checked by another implementation of X.509."""

import asyncio
from typing import Any
from urllib.parse import quote

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.verification import PolicyBuilder, Store, VerificationError

from raftreg.core.mesh.connect_ca import Root
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.runtime.clock import ManualClock
from tests.server.conftest import Running

ROOTS, CONFIG, SIGN = (
    "/v1/connect/ca/roots",
    "/v1/connect/ca/configuration",
    "/v1/internal/connect/sign",
)

#: Consul makes such ones, by SHA-256.
KEY_ID = x509.SubjectKeyIdentifier(b"K" * 32)


async def domain(api: Running) -> str:
    """The trust domain."""
    return str((await api.json("GET", ROOTS))["TrustDomain"])


def csr(*uris: str, key: Any = None) -> str:
    """A request for a certificate that names these."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    names = [x509.UniformResourceIdentifier(uri) for uri in uris]
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    request = builder.sign(key, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.PEM).decode()


async def leaf_of(api: Running, service: str) -> Any:
    """A leaf for a service."""
    uri = f"spiffe://{await domain(api)}/ns/default/dc/dc1/svc/{service}"
    return await api.json("PUT", SIGN, json={"CSR": csr(uri)})


def verified(leaf: str, roots: list[str]) -> x509.Certificate:
    """The leaf, if a client that trusts these roots takes it.

    Raises:
        VerificationError: It does not.
    """
    chain = x509.load_pem_x509_certificates(leaf.encode())
    store = Store([x509.load_pem_x509_certificate(root.encode()) for root in roots])
    PolicyBuilder().store(store).build_client_verifier().verify(chain[0], chain[1:])
    return chain[0]


async def test_a_leaf_is_valid(api: Running) -> None:
    """It has one SPIFFE id and the configured lifetime, and is signed by the active root."""
    leaf = await leaf_of(api, "web")
    roots = await api.json("GET", ROOTS)
    assert roots["ActiveRootID"] == roots["Roots"][0]["ID"]
    certificate = verified(leaf["CertPEM"], [roots["Roots"][0]["RootCert"]])
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == [leaf["ServiceURI"]]
    lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    assert 0 <= lifetime.total_seconds() - 72 * 3600 <= 61
    assert leaf["Service"] == "web"
    name = "é" * 100  # more bytes than a common name may have
    assert (await leaf_of(api, quote(name)))["Service"] == name


async def test_keys_are_nowhere_to_be_seen(api: Running) -> None:
    """Not in answers, not in what a fault would print; a snapshot has to hold them."""
    await leaf_of(api, "web")
    for path in (ROOTS, CONFIG, f"{ROOTS}?pem"):
        status, body, _ = await api.ask("GET", path)
        assert status == 200
        assert "PRIVATE" not in str(body)
    state = api.machine.state
    assert "PRIVATE" not in repr(state.connect)
    again = restore(snapshot(state))
    assert again.connect == state.connect
    assert b"PRIVATE" in b"".join(snapshot(state))


async def test_certificates_stay_valid_after_a_rotation(api: Running) -> None:
    """New roots trust old leaves. New leaves are trusted by clients that have only the old root."""
    before = await api.json("GET", ROOTS)
    old_leaf = await leaf_of(api, "web")
    index = await api.index(ROOTS)
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(api.json("GET", f"{ROOTS}?index={index}&wait=60s"))
        await api.waiting(1)
        await api.ask("PUT", CONFIG, json={"Provider": "consul", "Config": {}, "Rotate": True})
    after = waiting.result()
    assert after["ActiveRootID"] != before["ActiveRootID"]
    assert after["TrustDomain"] == before["TrustDomain"]
    assert [root["Active"] for root in after["Roots"]] == [True, False]
    assert after["Roots"][1]["RotatedOutAt"] == after["Roots"][0]["NotBefore"]
    new_leaf = await leaf_of(api, "web")
    old_root, new_root = before["Roots"][0]["RootCert"], after["Roots"][0]["RootCert"]
    verified(old_leaf["CertPEM"], [root["RootCert"] for root in after["Roots"]])
    verified(new_leaf["CertPEM"], [new_root])
    verified(new_leaf["CertPEM"], [old_root])
    with pytest.raises(VerificationError):
        verified(old_leaf["CertPEM"], [new_root])


async def test_a_root_of_one_s_own(api: Running) -> None:
    """A given root signs from then on; a key that does not belong to it is refused.

    Consul names the keys of its roots by SHA-256: OpenSSL trusts a leaf that uses the same name.
    """
    other = await api.json("GET", ROOTS)
    state = api.machine.state.connect
    assert state.active is not None
    key = ec.generate_private_key(ec.SECP256R1())
    mine = root_of_my_own(key, state.active)
    pem, private = _text(mine.sign(key, hashes.SHA256())), _secret(key)
    not_a_root = _text(mine.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()))
    foreign = other["Roots"][0]["RootCert"]
    bad = ((pem, ""), (foreign, private), ("x", private), (not_a_root, private))
    for root, secret in bad:
        body = {"Config": {"RootCert": root, "PrivateKey": secret}}
        status, text, _ = await api.ask("PUT", CONFIG, json=body)
        assert status == 400
        assert "BEGIN" not in text
    body = {"Config": {"RootCert": pem, "PrivateKey": private, "LeafCertTTL": "1h"}}
    status, text, _ = await api.ask("PUT", CONFIG, json=body)
    assert (status, text) == (200, "")
    leaf = await leaf_of(api, "web")
    roots = await api.json("GET", ROOTS)
    verified(leaf["CertPEM"], [foreign])
    signed = x509.load_pem_x509_certificate(leaf["CertPEM"].encode())
    issuer = signed.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    assert issuer.key_identifier == KEY_ID.digest
    assert roots["Roots"][0]["RootCert"] == pem
    assert (await api.json("GET", CONFIG))["Config"]["LeafCertTTL"] == "1h"


def root_of_my_own(key: ec.EllipticCurvePrivateKey, like: Root) -> x509.CertificateBuilder:
    """A root that was made elsewhere, and lasts as long as another one."""
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "mine")])
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(7)
        .not_valid_before(_moment(like.not_before))
        .not_valid_after(_moment(like.not_after))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_usage(authority=True), critical=True)
        .add_extension(KEY_ID, critical=False)
    )


def _secret(key: ec.EllipticCurvePrivateKey) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    ).decode()


def _text(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=authority,
        encipher_only=False,
        decipher_only=False,
    )


def _moment(seconds: int) -> Any:
    import datetime  # noqa: PLC0415 - for this test alone

    return datetime.datetime.fromtimestamp(seconds, datetime.UTC)


async def test_requests_for_others_are_refused(api: Running) -> None:
    """Another trust domain or datacenter, no or several names, a weak key, no request at all."""
    own = await domain(api)
    good = f"spiffe://{own}/ns/default/dc/dc1/svc/web"
    bad = [
        csr("spiffe://evil.consul/ns/default/dc/dc1/svc/web"),
        csr(f"spiffe://{own}/ns/default/dc/dc2/svc/web"),
        csr(f"spiffe://{own}/agent/client/dc/dc1/id/x"),
        csr(good, good.replace("web", "db")),
        csr(),
        csr(good, key=ec.generate_private_key(ec.SECP192R1())),
        "nonsense",
        "",
    ]
    for request in bad:
        status, text, _ = await api.ask("PUT", SIGN, json={"CSR": request})
        assert status == 400, text
    status, _, _ = await api.ask("PUT", SIGN, data=b"x" * 20_000)
    assert status == 413


async def test_settings_are_checked(api: Running) -> None:
    """Names and lifetimes."""
    for body in (
        {"Provider": "vault"},
        {"Config": {"LeafCertTTL": "1s"}},
        {"Config": {"LeafCertTTL": "x"}},
        {"Config": {"Color": "blue"}},
        {"Config": {"PrivateKeyBits": 17}},
    ):
        status, text, _ = await api.ask("PUT", CONFIG, json=body)
        assert status == 400, text


async def test_settings_without_effect_come_back(api: Running) -> None:
    """Programs read the settings, change one of them, and write all."""
    found = await api.json("GET", CONFIG)
    shown = found["Config"]
    assert (shown["IntermediateCertTTL"], shown["RotationPeriod"]) == ("8760h", "2160h")
    own = {"IntermediateCertTTL": "300h", "RotationPeriod": "100h", "CSRMaxPerSecond": 50}
    wanted = {**found, "Config": {**shown, **own}, "ForceWithoutCrossSigning": True}
    assert (await api.ask("PUT", CONFIG, json=wanted))[0] == 200
    changed = await api.json("GET", CONFIG)
    assert changed["ForceWithoutCrossSigning"] is True
    assert changed["Config"] == {
        **shown,
        "IntermediateCertTTL": "300h",
        "RotationPeriod": "100h",
        "CSRMaxPerSecond": 50,
    }
    status, text, _ = await api.ask("PUT", CONFIG, json={**wanted, "State": {"a": "b"}})
    assert (status, "State is read-only" in text) == (400, True)


async def test_a_root_is_replaced_before_it_expires(timed: Running) -> None:
    """The server renews its own root. Leaves signed by the old one stay valid."""
    own = await domain(timed)
    request = {"CSR": csr(f"spiffe://{own}/ns/default/dc/dc1/svc/web")}
    assert isinstance(timed.clock, ManualClock)
    for days, roots in ((0, 1), (3640, 1), (7, 2), (9999, 2)):
        timed.clock.jump_wall(days * 86_400)
        assert (await timed.json("PUT", SIGN, json=request))["Service"] == "web"
        assert len((await timed.json("GET", ROOTS))["Roots"]) == roots


async def test_clocks_that_disagree_replace_a_root_once(timed: Running) -> None:
    """A root that begins in the future is replaced by one that is valid at both times."""
    assert isinstance(timed.clock, ManualClock)
    years_s = 30 * 365 * 86_400
    for jump_s, roots in ((years_s, 1), (-years_s, 2), (years_s, 2), (-years_s, 2)):
        timed.clock.jump_wall(jump_s)
        assert len((await timed.json("GET", ROOTS))["Roots"]) == roots
        await leaf_of(timed, "web")


async def test_an_imported_root_is_not_renewed(timed: Running) -> None:
    """After its end the error says how to set a new root, and a new root works."""
    own = await domain(timed)
    request = {"CSR": csr(f"spiffe://{own}/ns/default/dc/dc1/svc/web")}
    key, first = ec.generate_private_key(ec.SECP256R1()), timed.machine.state.connect.active
    assert first is not None
    given = _text(root_of_my_own(key, first).sign(key, hashes.SHA256()))
    body = {"Config": {"RootCert": given, "PrivateKey": _secret(key)}}
    assert (await timed.ask("PUT", CONFIG, json=body))[0] == 200
    assert isinstance(timed.clock, ManualClock)
    timed.clock.jump_wall(11 * 366 * 86_400)
    status, text, _ = await timed.ask("PUT", SIGN, json=request)
    assert (status, "Rotate" in text) == (500, True)
    await timed.ask("PUT", CONFIG, json={"Rotate": True})
    assert (await timed.json("PUT", SIGN, json=request))["Service"] == "web"
