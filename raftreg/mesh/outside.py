"""Calls to the outside services of `raftreg.core.config.outside_services`. Pure.

There is no gateway process. The caller's proxy applies the entry and the intentions
(docs/guides/external.md).

Requests to an HTTPS API carry secrets, and these rules keep these from any other peer:

* If the entry has `SNI`, each instance of the service must prove that name, whoever registered it.
* The entry can't lose its TLS while the service has an instance.
* The instance of `external add` is marked, too. Without `SNI`, it gets no calls.
* The marked instance is registered as `Connect.Native`, and its endpoint is `secure`. So an agent
  or proxy that knows no outside services starts the mesh's handshake, which fails.
* Routers, splitters, resolvers and fallbacks of the service can't lead to a service without these
  rules, or to another datacenter.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.entries import TERMINATING_GATEWAY
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.core.config.entry_table import CHAIN_KINDS, ConfigTable
from raftreg.core.config.outside_services import listed_services, wants_tls
from raftreg.mesh.intention import CallerRules
from raftreg.model import OUTSIDE_NODE_PREFIX, TLS_MARK

if TYPE_CHECKING:  # commands need no catalog
    from raftreg.core.catalog.table import Catalog

#: Request headers that describe the mesh or its customers. They are not sent to the outside.
INNER_PREFIXES: Final = ("x-raftreg-", "x-envoy-", "x-forwarded-", "x-b3-")
INNER_NAMES: Final = (
    "b3", "baggage", "forwarded", "grpc-timeout", "traceparent", "tracestate", "x-real-ip",
)  # fmt: skip
#: Older connections get no further request: the outside name may have a new address.
CONNECTION_AGE_S: Final = 60.0


class OutsideTls(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """TLS towards an outside service. The files are on the caller's host.

    Attributes:
        name: Server name that is sent, and that the certificate must have.
        ca_file: Trusted certificates; "": the system's.
        cert_file, key_file: Client certificate; "": none.
    """

    name: str
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""


class Outside(CallerRules, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """How a proxy calls an outside service.

    Attributes:
        tls: Replaces the mesh's TLS; None: no TLS of the outside.
        keeps_host: Whether `Host` stays as the caller wrote it.
    """

    tls: OutsideTls | None = None
    keeps_host: bool = False

    def host(self, address: str, port: int) -> str:
        """Return `Host` for the instance at an address, without the scheme's default port."""
        name, default = (self.tls.name, 443) if self.tls else (address, 80)
        name = f"[{name}]" if ":" in name else name
        return name if port == default else f"{name}:{port}"


def stays_inside(header: str) -> bool:
    """Return whether a request header, named in lower case, is kept from outside services."""
    return header in INNER_NAMES or header.startswith(INNER_PREFIXES)


def is_listed_instance(entries: ConfigTable, node: str, service_id: str) -> bool:
    """Return whether an instance is the one that `raftreg external add` registers.

    Servers run its checks even without `external_checks.enabled`: an operator has listed it.
    """
    return node == OUTSIDE_NODE_PREFIX + service_id and service_id in listed_services(entries)


def tls_of(linked: LinkedService) -> OutsideTls | None:
    """Return the TLS settings in the entry of a service; None without a name to verify."""
    if not linked.get("SNI"):
        return None
    return OutsideTls(
        name=linked["SNI"],
        ca_file=linked.get("CAFile", ""),
        cert_file=linked.get("CertFile", ""),
        key_file=linked.get("KeyFile", ""),
    )


def needs_tls(listed: Mapping[str, LinkedService], catalog: Catalog, service: str) -> bool:
    """Return whether the entry or the mark demands verified TLS for a service."""
    return wants_tls(listed.get(fold(service), {})) or is_marked(catalog, service)


def is_marked(catalog: Catalog, service: str) -> bool:
    """Return whether the instance that `raftreg external add` registers has `TLS_MARK`."""
    instance = catalog.service(OUTSIDE_NODE_PREFIX + fold(service), fold(service))
    return instance is not None and TLS_MARK in instance.meta


def unverifiable(listed: Mapping[str, LinkedService], catalog: Catalog, service: str) -> str:
    """Return the reason why a service that needs TLS gets no calls; "" if it can be called."""
    if listed.get(fold(service), {}).get("SNI") or not needs_tls(listed, catalog, service):
        return ""
    return f"{service} needs TLS, but has no SNI in a {TERMINATING_GATEWAY} entry"


def leaking(diverted: Mapping[str, Iterable[str]], is_verified: Callable[[str], bool]) -> list[str]:
    """Return the services that need TLS, but whose `diversions` lead to a place without it."""
    return [
        service
        for service, others in diverted.items()
        if is_verified(service) and not all(other and is_verified(other) for other in others)
    ]


def without_routing(entries: ConfigTable, services: Iterable[str]) -> ConfigTable:
    """Return a copy of the entries in which services have no router, splitter and resolver."""
    found = entries.fork()
    for service in services:
        for kind in CHAIN_KINDS:
            for name in entries.spellings(kind, service):
                found.deactivate((kind, name))
    return found


def without_other_services(block: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a `Raftreg` block whose fallbacks call no other service."""
    steps = block.get("Fallback", {}).get("Steps", ())
    kept = [step for step in steps if "Service" not in step]
    if len(kept) == len(steps):
        return block
    return {**block, "Fallback": {**block["Fallback"], "Steps": kept}}
