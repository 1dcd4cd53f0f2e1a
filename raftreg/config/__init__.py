"""Settings of all processes, their loader, and functions for addresses.

All public names can be imported from here. Their modules load on demand: a command that needs one
function does not pay for all settings.
"""

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raftreg.config.acl import AccessSettings, token_in
    from raftreg.config.addresses import (
        DNS_PORT_DEFAULT,
        HTTP_PORT_DEFAULT,
        RAFT_PORT_DEFAULT,
        is_loopback,
        is_wildcard,
        join_host_port,
        reachable,
        split_host_port,
    )
    from raftreg.config.chaos import ChaosHostSettings
    from raftreg.config.dns import DnsSettings
    from raftreg.config.fields import (
        Count,
        Flag,
        Label,
        NodeMeta,
        OptionalPort,
        Port,
        Seconds,
        Ttl,
        is_duration,
        split_flag,
    )
    from raftreg.config.files import CONFIG_FILE_BYTES_MAX
    from raftreg.config.http import HttpLimits
    from raftreg.config.loader import is_setting, load, process_kind
    from raftreg.config.processes import (
        AgentSettings,
        ConsulSettings,
        DevSettings,
        ExternalCheckSettings,
        LogFormat,
        LogLevel,
        ServerSettings,
    )
    from raftreg.config.sources import ENV_PREFIX, env_name

__all__ = [
    "CONFIG_FILE_BYTES_MAX",
    "DNS_PORT_DEFAULT",
    "ENV_PREFIX",
    "HTTP_PORT_DEFAULT",
    "RAFT_PORT_DEFAULT",
    "AccessSettings",
    "AgentSettings",
    "ChaosHostSettings",
    "ConsulSettings",
    "Count",
    "DevSettings",
    "DnsSettings",
    "ExternalCheckSettings",
    "Flag",
    "HttpLimits",
    "Label",
    "LogFormat",
    "LogLevel",
    "NodeMeta",
    "OptionalPort",
    "Port",
    "Seconds",
    "ServerSettings",
    "Ttl",
    "env_name",
    "is_duration",
    "is_loopback",
    "is_setting",
    "is_wildcard",
    "join_host_port",
    "load",
    "process_kind",
    "reachable",
    "split_flag",
    "split_host_port",
    "token_in",
]

#: The modules with these names, the cheapest first.
_MODULES = (
    "addresses",
    "acl",
    "fields",
    "chaos",
    "dns",
    "http",
    "files",
    "processes",
    "sources",
    "loader",
)


def _find(name: str) -> Any:
    """Return a public name; import its module if necessary."""
    for each in _MODULES if name in __all__ else ():
        module = importlib.import_module(f"{__name__}.{each}")
        if hasattr(module, name):
            globals()[name] = getattr(module, name)
            return globals()[name]
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


if not TYPE_CHECKING:  # a type checker would accept any name
    __getattr__ = _find
