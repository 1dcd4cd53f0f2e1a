"""Settings of a sidecar, loaded by `raftreg.config.load` like those of the other processes."""

import os
from typing import Annotated, Final

import msgspec

from raftreg.client.access.defaults import Target, find_target
from raftreg.client.liveness.program_check import owner_of
from raftreg.config import Flag, LogFormat, LogLevel, OptionalPort, Port, Seconds
from raftreg.mesh.local_upstreams import LocalUpstream, parse_upstreams

PUBLIC_PORT_FIRST: Final = 20_000
ADMIN_PORT_FIRST: Final = 19_000
PROXY_PORT_FIRST: Final = 18_000

# Settings that an edge has too.
AgentAddress = Annotated[
    str,
    Flag(help="Address of this host's agent.", metavar="HOST:PORT", default="127.0.0.1:8500"),
]
# On a command line every user of the host can read the token.
Token = Annotated[str, Flag(help="Token for the agent.", name="--token", hidden=True)]
TokenFile = Annotated[
    str,
    Flag(
        help="File that holds the token for the agent; read again when it changes.",
        metavar="FILE",
        name="--token-file",
        alias="--http-token-file",
    ),
]
AccessLog = Annotated[
    str,
    Flag(
        help="Log each call: stdout, stderr or a file.",
        metavar="PLACE",
        default="as configured in the registry",
    ),
]
Traces = Annotated[str, Flag(help="OpenTelemetry collector for spans.", metavar="URL")]
TraceShare = Annotated[
    float,
    msgspec.Meta(ge=0, le=1),
    Flag(
        help="Sampling rate: share of the untraced requests that start a trace.",
        metavar="SHARE",
    ),
]


class SidecarAccess(msgspec.Struct, frozen=True, kw_only=True):
    """Access to the local ports of a sidecar.

    Attributes:
        open: Start although `client` is not loopback, so that other hosts can call as the service.
    """

    open: bool = False


class SidecarSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of `raftreg proxy`. A port of 0 is the lowest free one from a fixed number on.

    The text of a field continues the help of its `Flag` in docs/reference/settings.md.

    Attributes:
        service: A sidecar does not start without it.
        upstreams: Each is `NAME[:ADDRESS]:PORT`, such as `api:9191` or `api:127.1.0.1:80`. See
            docs/guides/calling-by-name.md.
        http_addr: If empty, that of commands. The port may be left out. `https://127.0.0.1:8501`
            and `unix:///run/raftreg.sock` work, too. HTTPS takes its certificates from the
            variables of commands: see docs/reference/configuration.md#command-line.
        http_token: Every user of the host can read it on a command line. Without this setting and
            `http_token_file`, `CONSUL_HTTP_TOKEN` and `CONSUL_HTTP_TOKEN_FILE` are read, and then
            the token from `raftreg grant`, or that of the host. The identity of the service is
            enough.
        client: It applies to `admin_port`, `proxy_port` and upstreams without an address. Whoever
            reaches these ports calls as the service, so any address but loopback needs `acl.open`.
        proxy_port: It does not apply to Envoy.
        access_log: It does not apply to Envoy. See docs/guides/mesh-telemetry.md#access-log.
        traces, trace_share: It does not apply to Envoy.
    """

    service: Annotated[str, Flag(help="Service that the sidecar serves.", metavar="NAME")] = ""
    service_id: Annotated[
        str, Flag(help="Instance of the service, when the agent has several.", metavar="ID")
    ] = ""
    upstreams: Annotated[
        tuple[str, ...],
        Flag(
            help="Call NAME at PORT of 127.0.0.1, or of another loopback ADDRESS. Repeatable.",
            metavar="NAME[:ADDRESS]:PORT",
            name="--upstream",
        ),
    ] = ()
    http_addr: AgentAddress = ""
    http_token: Token = ""
    http_token_file: TokenFile = ""
    bind: Annotated[
        str,
        Flag(
            help="Listen address for other sidecars.",
            metavar="ADDR",
            default="the registered address of the service, or else of the host",
        ),
    ] = ""
    advertise: Annotated[
        str, Flag(help="Address that other sidecars use, when it is not --bind.", metavar="ADDR")
    ] = ""
    port: Annotated[
        Port,
        Flag(
            help="Listen port for other sidecars.",
            default=f"a free one from {PUBLIC_PORT_FIRST} on",
        ),
    ] = 0
    client: Annotated[str, Flag(help="Listen address for the local service.", metavar="ADDR")] = (
        "127.0.0.1"
    )
    admin_port: Annotated[
        Port,
        Flag(
            help="Port for metrics, health and state.",
            default=f"a free one from {ADMIN_PORT_FIRST} on",
        ),
    ] = 0
    proxy_port: Annotated[
        OptionalPort,
        Flag(
            help="Port of the HTTP proxy that calls services by name; -1: none.",
            default=f"a free one from {PROXY_PORT_FIRST} on",
        ),
    ] = 0
    local_address: Annotated[
        str, Flag(help="Address on which the service listens.", metavar="ADDR")
    ] = "127.0.0.1"
    local_port: Annotated[Port, Flag(help="Port of the service.", default="as registered")] = 0
    drain_s: Annotated[
        Seconds, Flag(help="Time for which open requests may drain after SIGTERM.", default="30s")
    ] = 30.0
    access_log: AccessLog = ""
    traces: Traces = ""
    trace_share: TraceShare = 0.01
    log_format: LogFormat = "text"
    log_level: LogLevel = "info"
    acl: SidecarAccess = SidecarAccess()

    @property
    def instance_id(self) -> str:
        """Id of the service's instance at the agent."""
        return self.service_id or self.service

    @property
    def owner(self) -> str:
        """Check of the `raftreg run` that has started this sidecar for its instance, or ""."""
        return owner_of(os.environ, self.service, self.service_id)

    @property
    def called(self) -> tuple[LocalUpstream, ...]:
        """The upstreams with their local ports.

        Raises:
            ConfigurationError: An upstream is invalid, or two conflict.
        """
        return parse_upstreams(self.upstreams, self.client)

    @property
    def upstream_places(self) -> dict[tuple[str, int], str]:
        """Names of the upstreams, by their listen address and port."""
        return {(each.address or self.client, each.port): each.name for each in self.called}

    def target(self) -> Target:
        """Return address and token for the agent. Raises `ConfigurationError`."""
        return find_target(
            self.http_addr or None,
            None,
            self.http_token or None,
            self.http_token_file,
            is_local=True,
        )

    def __repr__(self) -> str:
        return f"SidecarSettings(service={self.service!r}, http_addr={self.http_addr!r})"
