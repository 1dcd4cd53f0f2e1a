"""Open connections end after a change that may shut a caller out, and after no other."""

import ssl
from random import Random
from types import SimpleNamespace

import pytest

from raftreg.core.config.intentions import Intention
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.mesh.proxy_config import InboundBody, PeerBody, ProxyConfig
from raftreg_agent.mesh.xds.revocations import Revocations

PLACES = {"address": "127.0.0.1", "port": 1, "local_address": "127.0.0.1", "local_port": 2}


def east(*certificates: bytes) -> dict[str, PeerBody]:
    trusted = "".join(map(ssl.DER_cert_to_PEM_cert, certificates))
    return {"east": PeerBody(trust_domain="e", setting="dc1", trusted=trusted)}


def config(rules: str = "", peers=None) -> ProxyConfig:
    """Return a configuration with intentions such as `+web -*`."""
    intentions = tuple(
        Intention(source=each[1:], destination="api", action="allow" if "+" in each else "deny")
        for each in rules.split()
    )
    inbound = InboundBody(service="api", protocol="http", intentions=intentions, **PLACES)
    return ProxyConfig(
        revision="", service="api", datacenter="", inbound=inbound, peers=peers or {}
    )


@pytest.mark.parametrize(
    ("before", "after", "drains"),
    [
        ("", "-web", True),
        ("+web +job -*", "+web -*", True),
        ("+web -*", "+web +job -*", False),
        ("-web", "", False),
        ("+web", "", False),
    ],
)
def test_envoy_drains_when_intentions_narrow(before, after, drains):
    revocations = Revocations()
    revocations.observe(config(before), "")
    assert not revocations.last
    revocations.observe(config(after), "")
    assert bool(revocations.last) is drains


def test_connections_of_another_datacenter_end_when_it_removes_a_root():
    revocations, identity = Revocations(), ServiceCertificates(None, "api", Random(1))
    first = SimpleNamespace(get_extra_info={"root": b"anchor 1"}.get)
    for certificates, ends in (
        ((b"anchor 1", b"old 1"), False),
        ((b"anchor 2", b"old 2", b"new 2"), False),
        ((b"anchor 3", b"new 3"), True),
    ):
        revocations.observe(config(peers=east(*certificates)), "")
        identity.trust(east(*certificates))
        assert (bool(revocations.last), identity.distrusts(first)) == (ends, ends)
    assert not identity.distrusts(SimpleNamespace(get_extra_info={"root": b"anchor 3"}.get))
