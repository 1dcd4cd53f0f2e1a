"""Configurations of proxies for tests, compiled from configuration entries."""

from collections.abc import Mapping, Sequence
from typing import Any

from raftreg.core.config.chain import compile_chain
from raftreg.core.config.entry_table import ConfigTable
from raftreg.mesh.proxy_config import (
    Endpoint,
    InboundBody,
    ProxyConfig,
    SettingsBody,
    UpstreamBody,
)
from raftreg.model import ConfigEntry

DOMAIN = "t.consul"


def entry(kind: str, name: str, **body: Any) -> ConfigEntry:
    """Return a configuration entry."""
    return ConfigEntry(kind=kind, name=name, body=body)


def config(
    *entries: ConfigEntry,
    upstreams: Mapping[str, int],
    endpoints: Mapping[str, Sequence[Endpoint]] | None = None,
    inbound: InboundBody | None = None,
    **fields: Any,
) -> ProxyConfig:
    """Return the configuration of the proxy of "web".

    Args:
        entries: Configuration entries. Services without defaults speak HTTP.
        upstreams: Ports by upstream.
        endpoints: Endpoints by target; the common end of all targets' ids is left out.
        inbound: Inbound configuration.
        fields: Further fields.
    """
    defaults = {each.name: each.body for each in entries if each.kind == "service-defaults"}
    named = {each.name for each in entries} | set(upstreams)
    http = [entry("service-defaults", name, Protocol="http") for name in named - set(defaults)]
    table = ConfigTable([*entries, *http])
    chains = {
        name: compile_chain(table, name, datacenter="dc1", trust_domain=DOMAIN)
        for name in upstreams
    }
    services = {each["Service"] for chain in chains.values() for each in chain["Targets"].values()}
    given: dict[str, Any] = {
        "revision": "1",
        "service": "web",
        "datacenter": "dc1",
        "trust_domain": DOMAIN,
        "upstreams": {
            name: UpstreamBody(chain=chain, port=upstreams[name], protocol=chain["Protocol"])
            for name, chain in chains.items()
        },
        "settings": {
            name: SettingsBody(blocks=(defaults.get(name, {}).get("Raftreg", {}),))
            for name in services
        },
        "endpoints": {
            f"{name}.default.default.dc1": tuple(found) for name, found in (endpoints or {}).items()
        },
        "inbound": inbound,
    }
    return ProxyConfig(**{**given, **fields})


def at(port: int, key: str = "", **fields: Any) -> Endpoint:
    """Return an instance on this host."""
    return Endpoint(key=key or f"n/{port}", address="127.0.0.1", port=port, **fields)
