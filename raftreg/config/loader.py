"""Load settings: flags override the environment, which overrides files.

A field of a settings struct is a key of the settings file (`http_port`, or `http-port`) and an
environment variable (`RAFTREG_HTTP_PORT`); with a `Flag` it is also a flag (`--http-port`). A field
of a nested struct is `RAFTREG_DNS_ONLY_PASSING` and `only_passing` in the table `[dns]`. Lists are
separated by commas or spaces in a variable, and so are tables (`web=30,*=5`). Durations (`_s`) are
numbers of seconds or texts with a unit, sizes (`_bytes`) numbers of bytes.

Files are TOML, HCL or JSON. Servers and agents also understand the settings of Consul's agent files
(`raftreg.config.consul`), in the settings file and beside the definitions in `config_dir`.
"""

from collections.abc import Callable, Mapping
from ipaddress import ip_network
from pathlib import Path
from typing import Any, Final, get_type_hints

import msgspec

from raftreg.config import consul, consul_unused, exposure
from raftreg.config.addresses import host_advice, split_host_port
from raftreg.config.host_address import with_host_address
from raftreg.config.listeners import with_listeners
from raftreg.config.node_name import GENERATED_FORGET_AFTER_S, default_name, is_generated
from raftreg.config.processes import OLDEST_LEVEL, AgentSettings, ProcessSettings, ServerSettings
from raftreg.config.sources import Sources, Values
from raftreg.config.tls import check_listeners
from raftreg.errors import ConfigurationError

#: Separates the reasons for which a start is refused.
ALSO: Final = "\nAlso, "


def load[S: msgspec.Struct](
    kind: type[S],
    *,
    flags: Mapping[str, object],
    env: Mapping[str, str],
    file: Path | None = None,
    base_file: Path | None = None,
    warn: Callable[[str], None] = lambda text: None,
    starts: bool = True,
) -> S:
    """Build the settings of a process.

    Args:
        kind: One of the structs above, or another of the same form.
        flags: Field to value as given on the command line; None and () mean not given.
        env: Environment; only names that begin with `RAFTREG_` are settings.
        file: Settings file; None reads none.
        base_file: Settings file for what `file` leaves open.
        warn: Called with a sentence for settings without effect, and if other hosts will not reach
            the process.
        starts: A process starts with these settings. Other callers may lack its flags, so they are
            not refused for a missing protection.

    Raises:
        ConfigurationError: A value can't be used; the text names it and where it came from. Or a
            port, or a protection in Consul's files, would be left open.
    """
    source = Sources(kind, warn)
    values = source.read_all(flags, env, file, base_file)
    if not issubclass(kind, ProcessSettings):  # a sidecar
        _require_hosts(values)
        exposure.require_local_sidecar(
            values.get("client", "127.0.0.1"), is_open=values.get("acl.open", False)
        )
        return built(kind, values)
    if source.consuls & {"auto_encrypt.tls", "ports.https"} and not values.get("tls.cert_file"):
        _drop_https(values, warn)
    if "node" not in values and "data_dir" in values:
        replaces = bool(values.get("replace_consul"))
        values["node"] = default_name(values["data_dir"], replaces_consul=replaces)
        if kind is AgentSettings and is_generated(values["node"], env):
            values.setdefault("forget_after_s", GENERATED_FORGET_AFTER_S)
    settings = built(kind, with_listeners(values, warn))
    _check(settings)
    settings = with_host_address(settings, has_bind="bind" in values, warn=warn)
    lost = consul_unused.refusal(source.unused, settings)
    if starts and (refusals := list(filter(None, (lost, exposure.refusal(settings))))):
        raise ConfigurationError(ALSO.join(refusals))
    if lost:
        warn(lost)
    is_wildcard = "0.0.0.0" in settings.http_hosts + settings.https_hosts
    if isinstance(settings, ServerSettings) and is_wildcard and not settings.public_http:
        warn(f"agents can't reach {settings.address}: 0.0.0.0 means IPv4; write :: instead")
    return settings


def process_kind(
    *, env: Mapping[str, str], file: Path | None
) -> type[ServerSettings | AgentSettings]:
    """Return the process that settings are for: a server if they, or its data, show one.

    Raises:
        ConfigurationError: A value can't be used.
    """
    source = Sources(ServerSettings, lambda text: None)
    source.known |= Sources(AgentSettings, lambda text: None).known
    values = source.read_all({}, env, file)
    own = {name.partition(".")[0] for name in values} - set(AgentSettings.__struct_fields__)
    has_log = "data_dir" in values and Path(values["data_dir"], "raft").exists()
    return ServerSettings if own or has_log or "server" in source.consuls else AgentSettings


def is_setting(name: str) -> bool:
    """Return whether a name at the top of a file is a setting of raftreg or Consul."""
    name = name.replace("-", "_").lower()
    return name in consul.TOP or any(
        name in kind.__struct_fields__ for kind in (ServerSettings, AgentSettings)
    )


def built[S: msgspec.Struct](kind: type[S], values: Values, above: str = "") -> S:
    """Build a struct, and the structs in it, from values by name."""
    own: dict[str, Any] = {}
    for name, hint in get_type_hints(kind, include_extras=True).items():
        if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
            own[name] = built(hint, values, f"{above}{name}.")
        elif above + name in values:
            own[name] = values[above + name]
    return kind(**own)


def _require_hosts(values: Values) -> None:
    """Raise `ConfigurationError` for an address of a sidecar that has more than a host."""
    for name in ("bind", "advertise", "client", "local_address"):
        if advice := host_advice(values.get(name, "")):
            flag = name.replace("_", "-")
            raise ConfigurationError(f"--{flag} is no IP address or host name: {advice}")


def _drop_https(values: Values, warn: Callable[[str], None]) -> None:
    """Turn off an HTTPS port without a certificate: Consul starts, and may get one later.

    Raises:
        ConfigurationError: The API would have no listener.
    """
    if values.get("https_port", -1) == -1:
        return
    text = "HTTPS needs cert_file and key_file, also with auto_encrypt"
    if values.get("http_port") == -1 and not values.get("http.unix_socket"):
        raise ConfigurationError(text)
    warn(f"port {values.pop('https_port')} stays closed; {text}")


def _check(settings: ProcessSettings) -> None:
    """Check the rules that concern several settings.

    Raises:
        ConfigurationError: A rule is broken.
    """
    for address in settings.join:
        split_host_port(address, 1)
    _check_networks(settings.metrics_allow)
    http = settings.http
    check_listeners(settings.http_port, settings.https_port, http.unix_socket, settings.tls)
    if settings.lease_ttl_s <= settings.renew_s:
        raise ConfigurationError(
            f"lease_ttl_s ({settings.lease_ttl_s:g}) must be longer than renew_s "
            f"({settings.renew_s:g}): a lease is renewed before it ends"
        )
    if isinstance(settings, ServerSettings):
        _check_server(settings)
    elif isinstance(settings, AgentSettings):
        require_own_directory(settings.data_dir)


def _check_networks(networks: tuple[str, ...]) -> None:
    for network in networks:
        try:
            ip_network(network, strict=False)
        except ValueError:
            text = f"metrics_allow: {network!r} is no IP address, and no network like 10.1.0.0/16"
            raise ConfigurationError(text) from None


def _check_server(settings: ServerSettings) -> None:
    """Check the settings of a server. Raises `ConfigurationError`."""
    require_own_directory(settings.data_dir)
    shortest, longest = settings.election_timeout_s
    if longest < shortest:
        raise ConfigurationError(
            f"election_timeout_s ({shortest:g}, {longest:g}): the first value is the larger one"
        )
    tls = (settings.ca_file, settings.cert_file, settings.key_file)
    if any(tls) and not all(tls):
        raise ConfigurationError("mutual TLS needs all of ca_file, cert_file and key_file")
    if any(tls) and settings.encrypt_key_file:
        raise ConfigurationError("set encrypt_key_file or certificates, not both")
    if (held := settings.feature_level_max) is not None and held < OLDEST_LEVEL:
        raise ConfigurationError(
            f"feature_level_max is {held}, but this version raises the level to at least "
            f"{OLDEST_LEVEL}, and it is never lowered. Write {OLDEST_LEVEL}, or remove the setting"
        )


def require_own_directory(data_dir: str) -> None:
    """Require a data directory that is not Consul's. Raises `ConfigurationError`."""
    if not data_dir:
        raise ConfigurationError(
            "a data directory is required: set --data-dir DIR, RAFTREG_DATA_DIR or `data_dir`"
        )
    # An agent file of Consul has Consul's directory, which must stay usable for a rollback.
    if _is_consuls(Path(data_dir)):
        raise ConfigurationError(
            f"{data_dir} holds data of Consul: name another directory with --data-dir, or mount "
            "an empty volume. To keep the data, see docs/guides/migrate-from-consul.md"
        )


def _is_consuls(directory: Path) -> bool:
    """Return whether Consul has kept its data in a directory; False if it can't be read."""
    try:
        return (directory / "serf").exists() or (directory / "raft" / "raft.db").exists()
    except OSError:
        return False
