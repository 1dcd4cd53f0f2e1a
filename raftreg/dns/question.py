"""Parse the name of a DNS question into one of a closed set of lookups.

The grammar is Consul's (its documentation, "DNS Interface"), read from the right. WHERE is empty,
`dc`, or pairs of a value and its kind, such as `default.ns.dc1.dc`:

    [tag.]name.service[.WHERE].domain        instances of a service
    _name._tag[.service][.WHERE].domain      the same by RFC 2782; "tcp" means no tag
    name.connect[.WHERE].domain              instances that accept mesh connections for a service
    name.ingress[.WHERE].domain              ingress gateways of a service
    name.virtual[.WHERE].domain              the virtual address of a service
    name.node[.WHERE].domain                 a node
    name.query[.WHERE].domain                a prepared query; also _name._tcp.query
    hex.addr[.WHERE].domain                  an address

Letter case never matters (RFC 4343).
"""

import ipaddress
from typing import Final

import dns.exception
import dns.name
import dns.reversename
import msgspec

IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address

KINDS: Final = frozenset({"service", "connect", "ingress", "virtual", "node", "query", "addr"})
_NO_TAG: Final = "tcp"
_DEFAULT: Final = "default"  #: the only namespace and the only partition


class ServiceName(msgspec.Struct, frozen=True):
    """Instances of a service, with a given tag; "" for any."""

    name: str
    tag: str = ""


class ConnectName(msgspec.Struct, frozen=True):
    """Proxies of a service, and its instances that are in the mesh without a proxy."""

    name: str


class IngressName(msgspec.Struct, frozen=True):
    """Ingress gateways of a service."""

    name: str


class VirtualName(msgspec.Struct, frozen=True):
    """The virtual address of a service."""

    name: str


class QueryName(msgspec.Struct, frozen=True):
    """A prepared query by name or id."""

    name: str


class NodeName(msgspec.Struct, frozen=True):
    """A node."""

    name: str


class AddressName(msgspec.Struct, frozen=True):
    """An address written as hex digits."""

    address: IPAddress


class ReverseName(msgspec.Struct, frozen=True):
    """Names of an address (PTR)."""

    address: IPAddress


class Apex(msgspec.Struct, frozen=True):
    """The domain itself."""


class NameServer(msgspec.Struct, frozen=True):
    """The name `ns`, which SOA records give as the primary name server."""


class EmptyNonTerminal(msgspec.Struct, frozen=True):
    """A name without records that has names below it. It must not get NXDOMAIN (RFC 8020)."""


class UnknownName(msgspec.Struct, frozen=True):
    """A name in the domain that does not exist."""


class OtherDomain(msgspec.Struct, frozen=True):
    """A name outside of the domain."""


Lookup = (
    ServiceName
    | ConnectName
    | IngressName
    | VirtualName
    | QueryName
    | NodeName
    | AddressName
    | ReverseName
    | Apex
    | NameServer
    | EmptyNonTerminal
    | UnknownName
    | OtherDomain
)


def read_name(name: dns.name.Name, domain: dns.name.Name) -> tuple[Lookup, str]:
    """Parse the name of a question. Returns the lookup, and its datacenter or "".

    Args:
        name: The absolute name.
        domain: The absolute domain for which this server is authoritative.
    """
    if not name.is_subdomain(domain):
        return _reverse(name), ""
    if parts := split_name(name, domain):
        prefix, kind, datacenter = parts
        return _parse_kind(kind, prefix) if prefix else EmptyNonTerminal(), datacenter
    match _labels(name, domain):
        case []:
            return Apex(), ""
        case ["ns"]:
            return NameServer(), ""
        case [datacenter]:
            return EmptyNonTerminal(), datacenter
        case _:
            return UnknownName(), ""


def _labels(name: dns.name.Name, domain: dns.name.Name) -> list[str] | None:
    """Return the labels in front of the domain, in lower case; None if they are not UTF-8."""
    try:
        return [label.decode("utf-8").lower() for label in name.labels[: -len(domain.labels)]]
    except UnicodeDecodeError:
        return None


def _reverse(name: dns.name.Name) -> Lookup:
    """Parse a name below in-addr.arpa or ip6.arpa."""
    try:
        return ReverseName(ipaddress.ip_address(dns.reversename.to_address(name)))
    except dns.exception.DNSException, ValueError:
        return OtherDomain()


def split_name(name: dns.name.Name, domain: dns.name.Name) -> tuple[list[str], str, str] | None:
    """Split a name in the domain at the last label that names a kind.

    Returns:
        The labels in front of the kind, the kind, and the datacenter or "". None for other names.
    """
    labels = _labels(name, domain) or []
    for position in reversed(range(len(labels))):
        if labels[position] in KINDS:
            break
        if labels[position].startswith("_"):  # `service` may be left out after `_name._tag`
            labels = [*labels[: position + 1], "service", *labels[position + 1 :]]
            position += 1  # noqa: PLW2901 (now the position of the inserted label)
            break
    else:
        return None
    datacenter = _datacenter(labels[position + 1 :])
    return None if datacenter is None else (labels[:position], labels[position], datacenter)


def _datacenter(labels: list[str]) -> str | None:
    """Return the datacenter in the labels after the kind, or ""; None if they are invalid."""
    if len(labels) <= 1:
        return "".join(labels)
    values = dict(zip(labels[1::2], labels[::2], strict=False))
    if 2 * len(values) != len(labels):
        return None
    datacenter = values.pop("dc", "")
    return datacenter if values.items() <= {("ns", _DEFAULT), ("ap", _DEFAULT)} else None


def _parse_kind(kind: str, prefix: list[str]) -> Lookup:
    """Return the lookup for the labels in front of a kind."""
    match kind:
        case "service":
            return _service(prefix)
        case "connect":
            return ConnectName(prefix[-1])
        case "ingress":
            return IngressName(prefix[-1])
        case "virtual":
            return VirtualName(prefix[-1])
        case "query":
            return _query(prefix)
        case "node":
            return NodeName(".".join(prefix))
        case _:
            return _address(prefix[0]) if len(prefix) == 1 else UnknownName()


def _query(prefix: list[str]) -> QueryName:
    """Parse the name of a prepared query.

    The name may contain dots. `_name._tcp` is accepted as well, whatever the second label is.
    """
    if len(prefix) > 1 and prefix[0].startswith("_") and prefix[-1].startswith("_"):
        return QueryName(".".join(prefix[:-1])[1:])
    return QueryName(".".join(prefix))


def _service(prefix: list[str]) -> Lookup:
    """Parse `[tag.]name`, or `_name._tag` by RFC 2782."""
    if len(prefix) == 2 and all(label.startswith("_") and len(label) > 1 for label in prefix):
        tag = prefix[1][1:]
        return ServiceName(prefix[0][1:], "" if tag == _NO_TAG else tag)
    if prefix == [f"_{_NO_TAG}"]:
        return EmptyNonTerminal()
    return ServiceName(prefix[-1], ".".join(prefix[:-1]))


def _address(digits: str) -> Lookup:
    """Parse an address written as 8 or 32 hex digits."""
    try:
        packed = bytes.fromhex(digits)
        if len(packed) * 2 != len(digits):  # fromhex passes over spaces
            return UnknownName()
        return AddressName(ipaddress.ip_address(packed))
    except ValueError:
        return UnknownName()
