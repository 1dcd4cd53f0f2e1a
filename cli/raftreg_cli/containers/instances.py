"""The instances of a container, from its ports and its `SERVICE_*` labels and variables. Pure.

Names and defaults are Registrator's (docs/reference/registrars.md#labels). A variable may hold a
password, so mistakes name a label or variable and never repeat its value.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from raftreg.client.liveness.port_check import FOLLOWS_INSTANCE
from raftreg.config.addresses import bracketed, is_loopback_ip, join_host_port
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest
from raftreg.model import SERVER_SERVICE
from raftreg.schema.fields import meta_of
from raftreg_cli.containers.container import Binding, Container
from raftreg_cli.mistakes import Mistake

#: A container may expose a range of thousands of ports.
PORTS_MAX: Final = 64
_BRIDGE: Final = "a bridge, which other hosts can't reach without a route"
_KEY: Final = re.compile(r"SERVICE_(?:([0-9]{1,5})_)?(.+)")
_PORT: Final = re.compile(r"([0-9]{1,5})/(tcp|udp)")
_NAME: Final = re.compile(r"[^\x00-\x20\x7f]{1,200}")
#: Without its slash, a path could continue the host of the URL, as `@other/` does.
_PATH: Final = re.compile(r"/[!-~]{0,2000}")
_METHOD: Final = re.compile(r"[A-Z]{1,20}")
_STATUS: Final = re.compile(r"passing|warning|critical")
_FALSE: Final = frozenset({"", "0", "false", "no", "off"})
_FIELDS: Final = frozenset({"name", "id", "tags", "ignore"})
_KINDS: Final = ("check_http", "check_https", "check_ttl", "check_tcp", "check_grpc")
_SCRIPTS: Final = frozenset({"check_script", "check_cmd"})
_CHECK_FIELDS: Final = frozenset(
    {
        *_KINDS,
        *("check_interval", "check_timeout", "check_initial_status", "check_deregister_after"),
        *("check_http_method", "check_https_method", "check_grpc_use_tls", "check_tls_skip_verify"),
    }
)


class Rules(msgspec.Struct, frozen=True, kw_only=True):
    """Options of the registrar and facts about its host.

    Attributes:
        node, address: Name and address of the agent's host.
        network: Register the container's address in this network; "": the published ports.
        registrator: Also register containers without a name, and make metadata of variables.
    """

    node: str = ""
    address: str = ""
    network: str = ""
    registrator: bool = False


class Instance(msgspec.Struct, frozen=True):
    """An instance that a container asks for.

    Attributes:
        body: Its registration, without the registrar's own check and metadata.
        takes_over: It may replace the instance that Registrator has left under its id.
    """

    container: Container
    body: dict[str, Any]
    takes_over: bool = False


class _Setting(NamedTuple):
    """A label or variable. `port` is 0 if it is for all ports."""

    key: str
    port: int
    field: str
    value: str
    is_label: bool

    def matching(self, pattern: re.Pattern[str], expected: str) -> str:
        if not pattern.fullmatch(self.value):
            raise InvalidRequest(f"{self.key} must be {expected}")
        return self.value

    def name(self) -> str:
        name = self.matching(_NAME, "1 to 200 characters without spaces")
        if name.lower() == SERVER_SERVICE:
            raise InvalidRequest(f"{self.key} names the service of the servers")
        return name

    def duration(self) -> str:
        with suppress(InvalidRequest):
            if parse_duration(self.value) > 0:
                return self.value
        raise InvalidRequest(f"{self.key} must be a duration such as 10s")


class _Port(NamedTuple):
    """A port inside the container."""

    number: int
    is_udp: bool = False


_Settings = Mapping[str, _Setting]


def instances_of(container: Container, rules: Rules) -> tuple[list[Instance], list[Mistake]]:
    """Return the instances of a container, and its mistakes. An unusable port is left out."""
    settings = _settings(container, rules)
    general = _for_port(settings, 0)
    names = [each for each in settings if each.field == "name"]
    if not (names or rules.registrator) or _is_on(general, "ignore"):
        return [], []
    named = {each.port for each in names} - {0}
    ports = _ports(container, rules, named)
    takes_all = rules.registrator or "name" in general
    chosen = [port for port in ports if takes_all or port.number in named]
    if max(len(chosen), len(named)) > PORTS_MAX:
        reason = f"it asks for more than {PORTS_MAX} ports; name some with SERVICE_<port>_NAME"
        return [], [Mistake(container.subject, reason)]
    found, reasons = [], list(_without_port(names, ports, rules))
    for port in chosen:
        own = _for_port(settings, port.number)
        if ("name" in own or rules.registrator) and not _is_on(own, "ignore"):
            try:
                found.append(_instance(container, port, own, rules, is_alone=len(ports) == 1))
                reasons += _on_bridge(found[-1], port, rules.address)
            except InvalidRequest as error:
                reasons.append(f"{error.message}; port {port.number} is not registered")
    return found, [Mistake(container.subject, reason) for reason in reasons]


def network_mistakes(rules: Rules, driver: str) -> list[Mistake]:
    """Warn of a `--network` whose addresses pass the agent's checks, and end at this host."""
    if driver != "bridge" or is_loopback_ip(rules.address):
        return []
    reason = f"it is {_BRIDGE}: add routes, or publish ports with -p and leave out --network"
    return [Mistake(f"network {rules.network}", reason)]


def _on_bridge(instance: Instance, port: _Port, host: str) -> Iterable[str]:
    """Warn of a port that is published at the host's address in a network of its container."""
    address = instance.body["Address"]
    networks = (instance.container.network_settings.networks or {}).values()
    is_gateway = any(address in (each.gateway, each.ipv6_gateway) for each in networks)
    if address and is_gateway and not is_loopback_ip(host):
        yield f"{address} is on {_BRIDGE}: {_publish_advice(host, instance.body['Port'], port)}"


def _publish_advice(host: str, number: int | str, port: _Port) -> str:
    address = bracketed(host)
    return f"publish it with -p {address}:{number}:{port.number}{'/udp' if port.is_udp else ''}"


def _settings(container: Container, rules: Rules) -> list[_Setting]:
    """List the variables and labels that count. Later ones override earlier ones."""
    variables = dict(each.partition("=")[::2] for each in container.config.env or ())
    found = [
        _Setting(key[:128], int(match[1] or 0), match[2].lower(), value, is_label)
        for is_label, pairs in ((False, variables), (True, container.config.labels or {}))
        for key, value in sorted(pairs.items())
        if (match := _KEY.fullmatch(key))
    ]
    known = _FIELDS | _CHECK_FIELDS | _SCRIPTS
    counted = (each for each in found if each.is_label or rules.registrator or each.field in known)
    return sorted(counted, key=lambda each: each.port)


def _for_port(settings: Iterable[_Setting], port: int) -> _Settings:
    """Return the settings of a port by field. An empty value unsets one, such as an image's."""
    last = {each.field: each for each in settings if each.port in {0, port}}
    return {field: each for field, each in last.items() if each.value}


def _is_on(settings: _Settings, field: str) -> bool:
    return field in settings and settings[field].value.lower() not in _FALSE


def _is_on_host(container: Container) -> bool:
    return container.host_config.network_mode == "host"


def _ports(container: Container, rules: Rules, named: Iterable[int]) -> list[_Port]:
    """List the published ports; where callers need none, the exposed and the named ones."""
    published = container.network_settings.ports or {}
    is_direct = _is_on_host(container) or bool(rules.network)
    if is_direct:
        exposed = container.config.exposed_ports or {}
        keys = [*published, *exposed, *(container.host_config.port_bindings or {})]
    else:
        keys = [key for key, bindings in published.items() if bindings]
    ports = {
        _Port(int(match[1]), match[2] == "udp") for match in map(_PORT.fullmatch, keys) if match
    }
    if is_direct:
        ports |= {_Port(number) for number in {*named} - {port.number for port in ports}}
    return sorted(ports)


def _without_port(names: Iterable[_Setting], ports: list[_Port], rules: Rules) -> Iterable[str]:
    """Describe the names that have no port to apply to."""
    numbers = {0, *(port.number for port in ports)} if ports else set()
    advice = (
        "expose it" if rules.network else "publish it with -p, or on the host's network expose it"
    )
    return (
        f"{each.key} has no port: {advice}"
        for each in names
        if each.value and each.port not in numbers
    )


def _instance(
    container: Container, port: _Port, settings: _Settings, rules: Rules, *, is_alone: bool
) -> Instance:
    """Build the instance of a port. Raises `InvalidRequest` for a mistake."""
    image = container.config.image.rpartition("/")[2].partition("@")[0].partition(":")[0]
    named = settings.get("name", _Setting("the name of its image", 0, "name", image, False))
    name = named.name() if is_alone or named.port else f"{named.name()}-{port.number}"
    default_id = f"{rules.node}:{container.name}:{port.number}{':udp' if port.is_udp else ''}"
    service_id = settings["id"].name() if "id" in settings else default_id
    address, number = _endpoint(container, port, rules)
    tags = re.split(r"(?<!\\),", settings["tags"].value) if "tags" in settings else []
    check = _check(settings, join_host_port(address or rules.address, number), port)
    body = {
        "ID": service_id,
        "Name": name,
        "Address": address,
        "Port": number,
        "Tags": [tag.replace("\\,", ",") for tag in tags if tag] + ["udp"] * port.is_udp,
        "Meta": _meta(settings),
        # With this id a program renews a TTL check, as it does with Registrator.
        "Checks": [{"CheckID": f"service:{service_id}", **check}] if check else [],
    }
    return Instance(container, body, rules.registrator and service_id == default_id)


def _meta(settings: _Settings) -> dict[str, str]:
    meta = {
        field: each.value
        for field, each in settings.items()
        if field not in _FIELDS and not field.startswith("check_")
    }
    return meta_of(meta, "Service")  # its errors name only keys


def _endpoint(container: Container, port: _Port, rules: Rules) -> tuple[str, int]:
    """Return the address and port that callers use. The address is "" if it is the host's."""
    if _is_on_host(container):
        return "", port.number
    if rules.network:
        network = (container.network_settings.networks or {}).get(rules.network)
        if network is None or not (network.ipv4 or network.ipv6):
            raise InvalidRequest(f"it has no address in the network {rules.network}")
        return network.ipv4 or network.ipv6, port.number
    key = f"{port.number}/{'udp' if port.is_udp else 'tcp'}"
    return _published((container.network_settings.ports or {})[key] or [], rules.address, port)


def _published(bindings: list[Binding], host: str, port: _Port) -> tuple[str, int]:
    """Choose a binding: one at the host's address, or else one that other hosts can reach."""
    at_host = {"", "::" if ":" in host else "0.0.0.0", host}  # compared, not bound
    usable = [
        (address, int(each.host_port))
        for each in bindings
        for address in ["" if each.host_ip in at_host else each.host_ip]
        if each.host_port.isdecimal()
        and address not in {"::", "0.0.0.0"}  # the host has no such address
        and (is_loopback_ip(host) or not is_loopback_ip(address))
    ]
    if not usable:
        addresses = " and ".join(sorted({each.host_ip for each in bindings}))
        advice = _publish_advice(host, bindings[0].host_port, port)
        raise InvalidRequest(f"it is published only on {addresses}: {advice}")
    return min(usable)


def _check(settings: _Settings, target: str, port: _Port) -> dict[str, Any]:
    """Return the check that the settings name, by default a TCP check; empty if there is none."""
    for field, each in settings.items():
        if field in _SCRIPTS:
            raise InvalidRequest(f"{each.key} is refused: use a HEALTHCHECK for a script")
        if field.startswith("check_") and field not in _CHECK_FIELDS:
            raise InvalidRequest(f"{each.key} is not known")
    kinds = [kind for kind in _KINDS if _is_on(settings, kind)]
    kinds.sort(key=lambda kind: not settings[kind].port)
    if "check_tcp" not in settings:
        kinds.append("check_tcp")
    kind = next((kind for kind in kinds if kind == "check_ttl" or not port.is_udp), None)
    if kind is None:
        return {}
    check = (
        {"TTL": settings[kind].duration()}
        if kind == "check_ttl"
        else _probe(kind, settings, target)
    )
    if status := settings.get("check_initial_status"):
        check["Status"] = status.matching(_STATUS, "passing, warning or critical")
    if after := settings.get("check_deregister_after"):
        check["DeregisterCriticalServiceAfter"] = after.duration()
    return check


def _probe(kind: str, settings: _Settings, target: str) -> dict[str, Any]:
    """Return a check that the agent runs against `target`, a host and port."""
    check: dict[str, Any] = {"Interval": "10s"}
    for name in ("Interval", "Timeout"):
        if setting := settings.get(f"check_{name.lower()}"):
            check[name] = setting.duration()
    if kind == "check_tcp":
        return check | {"TCP": target, "Notes": FOLLOWS_INSTANCE}
    check["TLSSkipVerify"] = _is_on(settings, "check_tls_skip_verify")
    if kind == "check_grpc":
        return check | {"GRPC": target, "GRPCUseTLS": _is_on(settings, "check_grpc_use_tls")}
    if method := settings.get(f"{kind}_method"):
        check["Method"] = method.matching(_METHOD, "a method such as HEAD")
    path = settings[kind].matching(_PATH, "a path such as /health")
    # By a redirect, the container could make the agent fetch any URL and publish the response.
    url = f"{kind.removeprefix('check_')}://{target}{path}"
    return check | {"HTTP": url, "DisableRedirects": True}
