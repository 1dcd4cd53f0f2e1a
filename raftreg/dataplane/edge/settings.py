"""Settings of an edge, loaded by `raftreg.config.load` like those of the other processes."""

from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Annotated

import msgspec

from raftreg.config import Flag, LogFormat, LogLevel, Port, Seconds
from raftreg.config.addresses import is_address, is_loopback
from raftreg.dataplane.sidecar.settings import (
    AccessLog,
    AgentAddress,
    SidecarSettings,
    Token,
    TokenFile,
    Traces,
    TraceShare,
)
from raftreg.errors import ConfigurationError
from raftreg.mesh.edge import EDGE, EDGE_ADMIN_PORT


class EdgeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of `raftreg edge run`. Its ports and hosts are in the `ingress-gateway` entry.

    The text of a field continues the help of its `Flag` in docs/reference/settings.md.

    Attributes:
        name: The edge calls services under this name, and its token must have this identity.
        trust: Loopback is always trusted. Other peers are refused.
        admin_port: It listens on 127.0.0.1, whatever `bind` is.
        notice_s: Make it longer than the time in which a load balancer notices a failed check.
        drain_s: With `notice_s` and a start, it must fit into the 10 s for which Caddy waits.
    """

    name: Annotated[str, Flag(help="Name of the edge and of its entry.", metavar="NAME")] = EDGE
    bind: Annotated[
        str, Flag(help="Listen address; any but loopback needs --trust.", metavar="ADDR")
    ] = "127.0.0.1"
    trust: Annotated[
        tuple[str, ...], Flag(help="Network of front proxies. Repeatable.", metavar="CIDR")
    ] = ()
    admin_port: Annotated[
        Port, Flag(help="Port for metrics, health, state and the questions of Caddy.")
    ] = EDGE_ADMIN_PORT
    http_addr: AgentAddress = ""
    http_token: Token = ""
    http_token_file: TokenFile = ""
    notice_s: Annotated[
        Seconds,
        Flag(help="Time after SIGTERM for which it serves, but is not ready.", default="1s"),
    ] = 1.0
    drain_s: Annotated[
        Seconds, Flag(help="Time for which open requests may drain after that.", default="4s")
    ] = 4.0
    access_log: AccessLog = ""
    traces: Traces = ""
    trace_share: TraceShare = 0.01
    log_format: LogFormat = "text"
    log_level: LogLevel = "info"

    def trusted(self) -> tuple[IPv4Network | IPv6Network, ...]:
        """Return the networks of the front proxies.

        Raises:
            ConfigurationError: `bind` or `trust` is invalid, or `bind` needs `trust`.
        """
        if not is_address(self.bind):
            raise ConfigurationError(f"--bind: {self.bind!r} is no IP address")
        if not self.trust and not is_loopback(self.bind):
            raise ConfigurationError(
                f"--bind {self.bind} needs --trust CIDR: name the network of the front proxies"
            )
        return tuple(map(_network, self.trust))

    def of_proxy(self) -> SidecarSettings:
        """Return the settings of the parts that an edge shares with a sidecar."""
        shared = set(SidecarSettings.__struct_fields__).intersection(self.__struct_fields__)
        return SidecarSettings(service=self.name, **{name: getattr(self, name) for name in shared})

    def __repr__(self) -> str:
        return f"EdgeSettings(name={self.name!r}, http_addr={self.http_addr!r})"


def _network(text: str) -> IPv4Network | IPv6Network:
    try:
        found = ip_network(text, strict=False)
    except ValueError:
        problem = "is no IP address, and no network like 10.1.0.0/16"
        raise ConfigurationError(f"--trust: {text!r} {problem}") from None
    if not found.prefixlen:
        raise ConfigurationError(
            f"--trust {text} lets every customer forge an address: name only the front proxies"
        )
    return found
