"""Certificates, and the TLS settings that use them.

Both ends prove their service by a SPIFFE id. Certificates are separate resources, so that a renewal
changes no listener or cluster.
"""

from collections.abc import Sequence

import msgspec

from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.mesh.proxy_config import PeerBody, ProxyConfig
from raftreg_agent.mesh.xds.resources.messages import LEAF, ROOTS, SPIFFE, Json, typed

_TLS = "envoy.extensions.transport_sockets.tls.v3"


class Certificates(msgspec.Struct, frozen=True, kw_only=True):
    """Certificates of a proxy.

    Attributes:
        chain: Certificate of the service and all intermediate certificates, PEM.
        key: Its private key, PEM.
        roots: All trusted root certificates, PEM.
    """

    chain: str
    key: str
    roots: str

    def __repr__(self) -> str:
        """Return a text without the key."""
        return "Certificates(…)"


def secrets(certificates: Certificates, config: ProxyConfig) -> dict[str, Json]:
    """Return the secrets by name."""
    leaf = {
        "certificate_chain": {"inline_string": certificates.chain},
        "private_key": {"inline_string": certificates.key},
    }
    trusted = {ROOTS: _trusting(certificates.roots)}
    trusted |= {roots_of(peer): _trusting(peer.trusted) for peer in config.peers.values()}
    if callers := config.callers:
        # A name constraint does not require a name, and RBAC takes a caller without one for a
        # caller without TLS.
        trusted[_of_callers(callers)] = {
            **_trusting(certificates.roots + "".join(peer.trusted for peer in callers)),
            "match_typed_subject_alt_names": [{"san_type": "URI", "matcher": {"prefix": SPIFFE}}],
        }
    return {
        LEAF: {"name": LEAF, "tls_certificate": leaf},
        **{name: {"name": name, "validation_context": each} for name, each in trusted.items()},
    }


def _trusting(pem: str) -> Json:
    return {"trusted_ca": {"inline_string": pem}}


def roots_of(peer: PeerBody) -> str:
    """Return the name of the secret that verifies the instances of another datacenter."""
    return f"{ROOTS}/{peer.trust_domain}"


def _of_callers(callers: Sequence[PeerBody]) -> str:
    """Return the name of the secret that verifies callers.

    A new name changes the listener. That ends the TLS sessions and tunnels of a former grant.
    """
    return "+".join((ROOTS, *(peer.trust_domain for peer in callers)))


def to_service(identity: ServiceIdentity, sni: str, source: Json, roots: str = ROOTS) -> Json:
    """Return the TLS settings for calls to a service, which must prove its identity.

    Args:
        identity: Identity of the service.
        sni: Server name to request.
        source: Source of secrets.
        roots: Name of the secret that verifies the service.
    """
    name = {"san_type": "URI", "matcher": {"exact": identity.uri, "ignore_case": True}}
    context = {
        "tls_certificate_sds_secret_configs": [{"name": LEAF, "sds_config": source}],
        "combined_validation_context": {
            "default_validation_context": {"match_typed_subject_alt_names": [name]},
            "validation_context_sds_secret_config": {"name": roots, "sds_config": source},
        },
    }
    message = typed(f"{_TLS}.UpstreamTlsContext", sni=sni, common_tls_context=context)
    return {"name": "tls", "typed_config": message}


def from_services(source: Json, callers: Sequence[PeerBody]) -> Json:
    """Return the TLS settings for callers, which need a local certificate or one of `callers`."""
    context = {
        "tls_certificate_sds_secret_configs": [{"name": LEAF, "sds_config": source}],
        "validation_context_sds_secret_config": {
            "name": _of_callers(callers),
            "sds_config": source,
        },
    }
    message = typed(
        f"{_TLS}.DownstreamTlsContext",
        require_client_certificate=True,
        common_tls_context=context,
    )
    return {"name": "tls", "typed_config": message}


def in_the_clear() -> Json:
    """Return the transport without TLS."""
    message = typed("envoy.extensions.transport_sockets.raw_buffer.v3.RawBuffer")
    return {"name": "plain", "typed_config": message}
