"""Settings of all processes, their loader, and functions for addresses.

All public names can be imported from here.
"""

from raftreg.config.acl import AccessSettings, token_in
from raftreg.config.addresses import (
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
    DNS_PORT_DEFAULT,
    HTTP_PORT_DEFAULT,
    RAFT_PORT_DEFAULT,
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
