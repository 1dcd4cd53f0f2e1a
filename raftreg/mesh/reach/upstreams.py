"""The services that a proxy calls, and their names. Pure.

These are the upstreams in its registration (`Proxy.Upstreams`), those that it requests by name, and
the fallbacks of both.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.chain import Overrides, compile_chain
from raftreg.core.config.chain_graph import Chain
from raftreg.core.config.common_rules import is_http
from raftreg.core.config.entries import SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER
from raftreg.core.config.entries.routing import UpstreamConfig
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import Directory
from raftreg.durations import format_duration
from raftreg.errors import InvalidRequest
from raftreg.mesh.rollout.failovers import with_version_failovers
from raftreg.mesh.settings_reader import merged
from raftreg.model import ServiceInstance
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.catalog.proxies import LOCAL_ADDRESS

TCP: Final = "tcp"
CONNECT_MS_MAX: Final = 86_400_000
_NUMBER_MAX: Final = 2.0**53
_CALL_SETTINGS: Final = ("limits", "passive_health_check")


class Upstream(msgspec.Struct, frozen=True, kw_only=True):
    """A service that a proxy calls.

    Attributes:
        key: Name that callers use: the service, `subset.service`, or `service:port` for a second
            listener of one service.
        service: Name of the service.
        subset: Subset of the service; "" for the one that its entries choose.
        datacenter: Datacenter of the service; "" for this one.
        protocol: Protocol of the callers; "" for that of the service.
        connect_timeout: Duration in Go's format; "" for that of the entries.
        address, port: Listen address of the proxy for it. Port 0: no listener.
    """

    key: str
    service: str
    subset: str = ""
    datacenter: str = ""
    protocol: str = ""
    connect_timeout: str = ""
    address: str = LOCAL_ADDRESS
    port: int = 0

    def with_overrides(self, overrides: Sequence[UpstreamConfig]) -> Upstream:
        """Return the upstream with the calling service's settings; the last override wins."""
        protocol, timeout = self.protocol, self.connect_timeout
        for each in reversed(overrides):
            protocol = protocol or each.get("Protocol", "").lower()
            timeout = timeout or _milliseconds(each.get("ConnectTimeoutMs"))
        if protocol != TCP and not is_http(protocol):
            protocol = ""
        return msgspec.structs.replace(self, protocol=protocol, connect_timeout=timeout)

    def without_listener(self) -> Upstream:
        """Return the upstream without the fields that differ between proxies."""
        return msgspec.structs.replace(self, key="", address=LOCAL_ADDRESS, port=0)


def registered_upstreams(sidecar: ServiceInstance) -> Iterator[Upstream]:
    """Yield the upstreams of a sidecar's registration, without prepared queries."""
    seen: set[str] = set()
    for each in sidecar.proxy.get("Upstreams", ()):
        name, port = each.get("DestinationName", ""), each.get("LocalBindPort", 0)
        if not name or each.get("DestinationType", "service") not in ("", "service"):
            continue
        config = each.get("Config") or {}
        yield Upstream(
            key=f"{name}:{port}" if name in seen else name,
            service=name,
            datacenter=each.get("Datacenter", ""),
            protocol=text_of(config, "protocol").lower(),
            connect_timeout=_milliseconds(config.get("connect_timeout_ms")),
            address=each.get("LocalBindAddress") or LOCAL_ADDRESS,
            port=port,
        )
        seen.add(name)


def registered_settings(sidecar: ServiceInstance) -> Iterator[tuple[str, UpstreamConfig | str]]:
    """Yield the call settings in a sidecar's registration, by service.

    The value is a text if the settings are invalid. Call settings are `limits` and
    `passive_health_check` of an upstream's `Config`. If a service has two listeners, the settings
    of the first one apply.
    """
    seen: set[str] = set()
    for each in sidecar.proxy.get("Upstreams", ()):
        name, config = each.get("DestinationName", ""), each.get("Config") or {}
        given = {key: config[key] for key in _CALL_SETTINGS if config.get(key)}
        if not given or name in seen:
            continue
        seen.add(name)
        try:
            yield name, convert(UpstreamConfig, given, Rules.WEAK, "Config")
        except InvalidRequest as error:
            yield name, error.message


def upstream_named(name: str, entries: ConfigTable, *, protocol: str = "") -> Upstream:
    """Return the upstream for a name: a service, or `subset.service` if there is such a subset."""
    subset, _, service = name.partition(".")
    resolver = entries.resolver(service) if service else None
    if resolver is not None and subset in resolver.get("Subsets", {}):
        return Upstream(key=name, service=service, subset=subset, protocol=protocol)
    return Upstream(key=name, service=name, protocol=protocol)


def without_datacenter(name: str, directory: Directory, own: str) -> tuple[str, str]:
    """Split `api.service.east` into `api` and `east`. Without a known datacenter, that is ""."""
    service, _, datacenter = name.partition(".service.")
    is_known = directory.is_own(datacenter, own) or fold(datacenter) in directory.peers
    return (service, datacenter) if service and datacenter and is_known else (name, "")


def overrides_of(entries: ConfigTable, caller: str, service: str) -> list[UpstreamConfig]:
    """Return the settings for an upstream in the caller's defaults, the most general first."""
    given = entries.defaults(caller).get("UpstreamConfig", {})
    own = [each for each in given.get("Overrides", ()) if each.get("Name") == service]
    return [each for each in (given.get("Defaults"), *own) if each]


def fallbacks(blocks: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the names of a service's fallbacks. The last `Raftreg` block that has any counts."""
    steps: Iterable[Mapping[str, Any]] = ()
    for block in blocks:
        if "Fallback" in block:
            steps = block["Fallback"].get("Steps", ())
    found = [step["Service"] for step in steps if "Service" in step]
    return [
        f"{each['Subset']}.{each['Service']}" if each.get("Subset") else each["Service"]
        for each in found
    ]


def settings_blocks(entries: ConfigTable, service: str) -> tuple[Mapping[str, Any], ...]:
    """Return the `Raftreg` blocks of a service, the most general first.

    Consul's `PrioritizeByLocality` becomes `Balance.NearFirst`, unless that is written.
    """
    shared = entries.proxy_defaults()
    blocks = [
        each["Raftreg"] for each in (shared, entries.defaults(service)) if each.get("Raftreg")
    ]
    places = (each for each in (entries.resolver(service), shared) if each)
    modes = (each.get("PrioritizeByLocality", {}).get("Mode") for each in places)
    if next(filter(None, modes), "") != "failover":
        return tuple(blocks)
    return (*blocks, {"Balance": {"NearFirst": True, **merged(blocks).get("Balance", {})}})


def chain_of(
    upstream: Upstream,
    entries: ConfigTable,
    *,
    datacenter: str,
    trust_domain: str,
    directory: Directory,
) -> Chain:
    """Compile the discovery chain of an upstream with the caller's settings.

    Args:
        upstream: The upstream.
        entries: All configuration entries.
        datacenter: Name of this datacenter.
        trust_domain: Trust domain of the mesh.
        directory: The datacenters.

    Raises:
        ChainError: The entries form no valid chain.
    """
    overrides = Overrides(protocol=upstream.protocol, connect_timeout=upstream.connect_timeout)
    return with_version_failovers(
        entries,
        lambda table: compile_chain(
            _SubsetOf(table, upstream) if upstream.subset else table,
            upstream.service,
            datacenter=upstream.datacenter,
            canonical=lambda name: directory.canonical(name, datacenter),
            trust_domain=trust_domain,
            overrides=overrides,
        ),
    )


def proxy_protocol(protocol: str) -> str:
    """Return the protocol that a proxy uses: protocols other than HTTP are forwarded as TCP."""
    return protocol if is_http(protocol) else TCP


def text_of(config: Mapping[str, Any], name: str) -> str:
    """Return a text in `Config`; "" if it is missing or no text."""
    found = config.get(name)
    return found if isinstance(found, str) else ""


def whole_number(given: object) -> int | None:
    """Convert a number in `Config`, which may also be a text, as in Consul.

    Returns:
        None if it is no number, negative, or not finite.
    """
    try:
        found = float(given) if isinstance(given, int | float | str) else -1.0
    except ValueError:
        return None
    return int(found) if 0.0 <= found < _NUMBER_MAX else None


class _SubsetOf(ConfigTable):
    """Configuration entries that lead a service to one of its subsets, past routes and splits."""

    def __init__(self, entries: ConfigTable, upstream: Upstream) -> None:
        super().__init__()
        self._entries = entries
        self._upstream = upstream

    def body(self, kind: str, name: str) -> Any:
        return self._entries.body(kind, name)

    def of_service(self, kind: str, service: str) -> Any:
        found = self._entries.of_service(kind, service)
        if service != self._upstream.service:
            return found
        if kind == SERVICE_RESOLVER and found is not None:
            return {**found, "DefaultSubset": self._upstream.subset}
        return None if kind in (SERVICE_ROUTER, SERVICE_SPLITTER) else found


def _milliseconds(given: object) -> str:
    """Convert milliseconds to a duration in Go's format; "" for none and for an invalid number."""
    number = whole_number(given)
    return format_duration(number / 1000) if number and number <= CONNECT_MS_MAX else ""
