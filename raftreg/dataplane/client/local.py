"""Proxy configuration without an agent, for `MeshClient.local`."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from raftreg.config import split_host_port
from raftreg.core.config.chain import Overrides, compile_chain
from raftreg.core.config.chain_graph import ChainError, ChainTarget
from raftreg.core.config.entry_rules import entry_refusal
from raftreg.core.config.entry_table import ConfigTable
from raftreg.errors import InvalidRequest
from raftreg.mesh.proxy_config import Endpoint, ProxyConfig, SettingsBody, UpstreamBody
from raftreg.model import ConfigEntry
from raftreg.schema.config.body import config_entry

_DATACENTER: Final = "dc1"
_HTTP: Final = Overrides(protocol="http")


def local_config(
    service: str,
    upstreams: Mapping[str, Sequence[str]],
    entries: Iterable[Mapping[str, Any]] = (),
) -> ProxyConfig:
    """Build a proxy configuration from addresses and configuration entries.

    Args:
        service: Service that makes the calls.
        upstreams: Addresses of instances ("host:port") by service. A subset can have its own, as
            `subset.service`; otherwise it has all addresses of the service.
        entries: Configuration entries, as `raftreg config write` takes them.

    Raises:
        ConfigurationError: An address is invalid.
        InvalidRequest: An entry is invalid, or entries contradict each other.
    """
    table = ConfigTable(map(_entry, entries))
    bodies: dict[str, UpstreamBody] = {}
    endpoints: dict[str, tuple[Endpoint, ...]] = {}
    services = set(upstreams)
    for name in upstreams:
        try:
            chain = compile_chain(
                table, name, datacenter=_DATACENTER, trust_domain="", overrides=_HTTP
            )
        except ChainError as error:
            raise InvalidRequest(str(error)) from error
        bodies[name] = UpstreamBody(chain=chain)
        for id_, target in chain["Targets"].items():
            services.add(target["Service"])
            endpoints[id_] = tuple(map(_endpoint, _addresses(upstreams, target)))
    shared = table.proxy_defaults()
    return ProxyConfig(
        revision="local",
        service=service,
        datacenter=_DATACENTER,
        upstreams=bodies,
        endpoints=endpoints,
        settings={name: _settings(shared, table.defaults(name)) for name in services},
    )


def _entry(body: Mapping[str, Any]) -> ConfigEntry:
    entry = config_entry(dict(body))
    refusal = entry_refusal(entry)
    if refusal is not None:
        raise InvalidRequest(f"{entry.kind} {entry.name!r}: {refusal}")
    return entry


def _addresses(upstreams: Mapping[str, Sequence[str]], target: ChainTarget) -> Sequence[str]:
    own = upstreams.get(f"{target.get('ServiceSubset')}.{target['Service']}")
    return upstreams.get(target["Service"], ()) if own is None else own


def _endpoint(address: str) -> Endpoint:
    host, port = split_host_port(address, 80)
    return Endpoint(key=address, address=host, port=port)


def _settings(*defaults: Mapping[str, Any]) -> SettingsBody:
    return SettingsBody(blocks=tuple(each["Raftreg"] for each in defaults if each.get("Raftreg")))
