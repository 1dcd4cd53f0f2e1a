"""Reads a start line of Consul's agent and the variables of Consul's image. Pure.

See https://developer.hashicorp.com/consul/commands/agent and https://hub.docker.com/_/consul.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from raftreg.errors import ConfigurationError

#: `/consul` in the image of raftreg, and not set elsewhere.
HOME_VARIABLE: Final = "RAFTREG_DEFAULT_CONSUL_DIR"
LOCAL_CONFIG: Final = "CONSUL_LOCAL_CONFIG"

#: Flags by the type of their value. FLAG:SETTING has the name in Consul's files, if it differs.
_BY_TYPE: Final = {
    bool: """bootstrap dev disable-host-node-id disable-keyring-file enable-local-script-checks
        enable-script-checks log-json non-voting-server read-replica rejoin:rejoin_after_leave
        server syslog:enable_syslog ui auto-reload-config""",
    int: """bootstrap-expect dns-port:ports.dns grpc-port:ports.grpc grpc-tls-port:ports.grpc_tls
        http-port:ports.http https-port:ports.https serf-lan-port:ports.serf_lan
        serf-wan-port:ports.serf_wan server-port:ports.server""",
    list: """config-dir:files config-file:files hcl join:start_join join-wan:start_join_wan
        node-meta recursor:recursors retry-join retry-join-wan primary-gateway:primary_gateways
        allow-write-http-from:http_config.allow_write_http_from
        serf-lan-allowed-cidrs:serf_allowed_cidrs_lan
        serf-wan-allowed-cidrs:serf_allowed_cidrs_wan""",
    str: """advertise:advertise_addr advertise-wan:advertise_addr_wan alt-domain bind:bind_addr
        client:client_addr data-dir datacenter default-query-time domain encrypt log-file log-level
        log-rotate-bytes log-rotate-duration log-rotate-max-files max-query-time node:node_name
        node-id pid-file protocol raft-protocol retry-interval retry-interval-wan retry-max
        retry-max-wan segment serf-lan-bind:serf_lan serf-wan-bind:serf_wan ui-content-path
        ui-dir""",
}
#: Flag to its setting and type.
FLAGS: Final[Mapping[str, tuple[str, type]]] = {
    flag: (setting or flag.replace("-", "_"), kind)
    for kind, text in _BY_TYPE.items()
    for flag, _, setting in (word.partition(":") for word in text.split())
}
_BOOLEANS: Final = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}
_INTERFACES: Final = {
    "CONSUL_BIND_INTERFACE": "bind_addr",
    "CONSUL_CLIENT_INTERFACE": "client_addr",
}
_ADDRESS_OF: Final = (
    '{{ GetAllInterfaces | include "name" "^%s$" | include "type" "ipv4" | attr "address" }}'
)
#: Variables of Consul's image.
VARIABLES: Final = frozenset({*_INTERFACES, LOCAL_CONFIG, "CONSUL_DATA_DIR", "CONSUL_CONFIG_DIR"})
#: Variables of commands, and those that Kubernetes sets for a Service.
_NOT_FOR_AGENTS: Final = re.compile(
    r"CONSUL_(HTTP_|GRPC_|CACERT|CAPATH|CLIENT_(CERT|KEY)|TLS_SERVER_NAME|(\w+_)?(SERVICE_|PORT))"
)
_FOR_SECURITY: Final = re.compile(r"ACL|ENCRYPT|TLS|TOKEN|VERIFY")


@dataclass(frozen=True, kw_only=True)
class Line:
    """A start line with the defaults that Consul's image adds.

    Attributes:
        settings: Values of the flags, by their names in Consul's files.
        paths: Files and directories of settings. Later ones win.
        texts: Settings in JSON or HCL, by their source.
        home: The folder `/consul` in the image; else "".
        unread: Variables without effect.
    """

    settings: dict[str, Any]
    is_dev: bool = False
    paths: list[str] = field(default_factory=list)
    texts: dict[str, str] = field(default_factory=dict)
    home: str = ""
    unread: list[str] = field(default_factory=list)


def variables(env: Mapping[str, str]) -> list[str]:
    """List the variables that are meant for Consul's agent."""
    names = (name for name in env if name.startswith("CONSUL_") and env[name])
    return sorted(name for name in names if not _NOT_FOR_AGENTS.match(name))


def read_line(words: Sequence[str], env: Mapping[str, str]) -> Line:
    """Read `agent FLAG...` or `consul agent FLAG...`. As in Consul, only the first adds folders.

    Raises:
        ConfigurationError: A flag, or a variable for security, is unknown or has a wrong value.
    """
    home = env.get(HOME_VARIABLE, "")
    unread = [name for name in variables(env) if name not in VARIABLES]
    if unsafe := list(filter(_FOR_SECURITY.search, unread)):
        raise ConfigurationError(
            f"Consul's official image and raftreg do not read {', '.join(unsafe)}: move the "
            f"setting to {LOCAL_CONFIG}"
        )
    given: dict[str, Any] = {
        setting: _ADDRESS_OF % env[name] for name, setting in _INTERFACES.items() if env.get(name)
    }
    if env.get("RAFTREG_CLIENT"):
        given["client_addr"] = env["RAFTREG_CLIENT"]
    paths = [env["RAFTREG_CONFIG_DIR"]] if env.get("RAFTREG_CONFIG_DIR") else []
    if home and words[0] == "agent":
        given["data_dir"] = env.get("CONSUL_DATA_DIR") or f"{home}/data"
        paths.append(env.get("CONSUL_CONFIG_DIR") or f"{home}/config")
    for setting, value in _flags(iter(words[words.index("agent") + 1 :])):
        given[setting] = given.get(setting, []) + value if isinstance(value, list) else value
    if "node_meta" in given:
        given["node_meta"] = dict(pair.partition(":")[::2] for pair in given["node_meta"])
    texts = {LOCAL_CONFIG: env[LOCAL_CONFIG]} if env.get(LOCAL_CONFIG) else {}
    texts |= {f"-hcl {number}": text for number, text in enumerate(given.pop("hcl", ()), 1)}
    paths += given.pop("files", ())
    is_dev = given.pop("dev", False)
    return Line(settings=given, is_dev=is_dev, paths=paths, texts=texts, home=home, unread=unread)


def _flags(words: Iterator[str]) -> Iterator[tuple[str, Any]]:
    """Yield setting and value of each flag, by the rules of Go's package `flag`."""
    for word in words:
        name, equals, text = word.partition("=")
        if not name.startswith("-") or name.lstrip("-") not in FLAGS:
            raise ConfigurationError(
                f"{name} is no flag of Consul's agent that raftreg knows. Beside Consul's flags, "
                "give raftreg's settings as variables: `raftreg server --help` names them"
            )
        setting, kind = FLAGS[name.lstrip("-")]
        try:
            if kind is bool:
                yield setting, _BOOLEANS[text.lower()] if equals else True
            else:
                text = text if equals else next(words)
                yield setting, [text] if kind is list else kind(text)
        except KeyError, StopIteration, ValueError:
            wanted = {bool: "true or false", int: "a whole number"}.get(kind, "a value")
            raise ConfigurationError(f"{name} needs {wanted}") from None
