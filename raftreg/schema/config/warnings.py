"""Warnings about settings in configuration entries that have no effect here. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from types import MappingProxyType
from typing import Any, Final

from raftreg.core.config.entries import INGRESS_GATEWAY, TERMINATING_GATEWAY
from raftreg.errors import InvalidRequest
from raftreg.schema.config.body import config_entry
from raftreg.schema.config.gateway_warnings import of_ingress, of_terminating
from raftreg.schema.fields import fold

_OF_GATEWAYS: Final[Mapping[str, Callable[[str, Any], Iterator[str]]]] = MappingProxyType(
    {INGRESS_GATEWAY: of_ingress, TERMINATING_GATEWAY: of_terminating}
)
#: Kinds that are stored and validated only, with the reason.
_KINDS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "api-gateway": "there are no gateways of this kind; use `raftreg edge add`",
        "exported-services": "there are no peers",
        "sameness-group": "there are no peers",
        "jwt-provider": "tokens are not validated; intentions that require one always deny",
        "control-plane-request-limit": "",
    }
)
#: Fields of defaults and resolvers without effect, with their replacement.
_FIELDS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "BalanceInboundConnections": "",
        "Destination": "",
        "EnvoyExtensions": "",
        "MaxRequestHeadersKB": "",
        "MeshGateway": "",
        "RateLimits": "Raftreg.RateLimit",
        "TransparentProxy": "",
    }
)
#: Names below `Config` that proxies support.
_CONFIG: Final = frozenset(
    {
        "protocol",
        "local_connect_timeout_ms",
        "local_request_timeout_ms",
        "local_idle_timeout_ms",
        "max_inbound_connections",
    }
)
_TENANCY: Final = frozenset({"namespace", "partition"})
_FOLDED: Final = MappingProxyType({fold(name): name for name in _FIELDS})
_WITH_FIELDS: Final = frozenset({"service-defaults", "proxy-defaults", "service-resolver", "mesh"})


def config_warnings(entry: Mapping[str, Any]) -> Iterator[str]:
    """Describe each setting without effect of a valid entry, as written, in a sentence."""
    named = {fold(key): value for key, value in entry.items()}
    kind = named.get("kind", "")
    if kind in _KINDS:
        why = f": {_KINDS[kind]}" if _KINDS[kind] else ""
        yield f"{kind} is stored, but has no effect on requests{why}."
    if kind in _OF_GATEWAYS:
        with suppress(InvalidRequest):  # a newer server has accepted it
            read = config_entry(dict(entry), is_new=False)
            yield from _OF_GATEWAYS[kind](read.name, read.body)
    if kind in _WITH_FIELDS:
        yield from _fields(kind, named)
    spaces = {name for each in named.values() for name in _spaces(each)}
    if others := sorted(spaces - {"default"}):
        yield f"{kind}: there is only one namespace and partition; {', '.join(others)} is ignored."


def _fields(kind: str, named: Mapping[str, Any]) -> Iterator[str]:
    """Describe the fields of defaults and resolvers without effect.

    `named` has their folded names.
    """
    config = named.get("config")
    protocols = [named.get("protocol")]
    if isinstance(config, Mapping):
        protocols.append(config.get("protocol"))
        for other in sorted(config.keys() - _CONFIG):
            yield f"{kind}: Config.{other} has no effect."
    if any(str(protocol).lower() == "udp" for protocol in protocols):
        yield f"{kind}: the protocol udp is treated as tcp."
    expose = named.get("expose")
    if isinstance(expose, Mapping) and any(fold(key) == "checks" and expose[key] for key in expose):
        yield f"{kind}: Expose.Checks has no effect: checks connect to the service itself."
    for folded, name in _FOLDED.items():
        if named.get(folded):
            instead = f"; {_FIELDS[name]} does that" if _FIELDS[name] else ""
            yield f"{kind}: {name} has no effect{instead}."


def _spaces(value: Any) -> Iterator[str]:
    """Iterate over the namespaces and partitions in a value, at any depth."""
    if isinstance(value, list):
        for item in value:
            yield from _spaces(item)
    elif isinstance(value, Mapping):
        for key, inner in value.items():
            if fold(key) in _TENANCY:
                found = inner if isinstance(inner, list) else [inner]
                yield from (text for text in found if isinstance(text, str) and text)
            else:
                yield from _spaces(inner)
