"""Certificates, and the TLS settings that use them.

Both ends prove their service by a SPIFFE id. Certificates are separate resources, so that a renewal
changes no listener or cluster.
"""

from __future__ import annotations

import msgspec

from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg_agent.mesh.xds.resources.messages import LEAF, ROOTS, Json, typed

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


def secrets(certificates: Certificates) -> dict[str, Json]:
    """Return the secrets by name."""
    leaf = {
        "certificate_chain": {"inline_string": certificates.chain},
        "private_key": {"inline_string": certificates.key},
    }
    roots = {"trusted_ca": {"inline_string": certificates.roots}}
    return {
        LEAF: {"name": LEAF, "tls_certificate": leaf},
        ROOTS: {"name": ROOTS, "validation_context": roots},
    }


def to_service(identity: ServiceIdentity, sni: str, source: Json) -> Json:
    """Return the TLS settings for calls to a service, which must prove its identity.

    Args:
        identity: Identity of the service.
        sni: Server name to request.
        source: Source of secrets.
    """
    name = {"san_type": "URI", "matcher": {"exact": identity.uri, "ignore_case": True}}
    context = {
        "tls_certificate_sds_secret_configs": [{"name": LEAF, "sds_config": source}],
        "combined_validation_context": {
            "default_validation_context": {"match_typed_subject_alt_names": [name]},
            "validation_context_sds_secret_config": {"name": ROOTS, "sds_config": source},
        },
    }
    message = typed(f"{_TLS}.UpstreamTlsContext", sni=sni, common_tls_context=context)
    return {"name": "tls", "typed_config": message}


def from_services(source: Json) -> Json:
    """Return the TLS settings for callers, which must have a certificate of the mesh."""
    context = {
        "tls_certificate_sds_secret_configs": [{"name": LEAF, "sds_config": source}],
        "validation_context_sds_secret_config": {"name": ROOTS, "sds_config": source},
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
