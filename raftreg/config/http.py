"""Settings of the HTTP API."""

from typing import Annotated, Literal

import msgspec

from raftreg.config.fields import Count, Seconds

#: 0 derives the limit from another one.
CountOrDerived = Annotated[int, msgspec.Meta(ge=0)]
#: A host name, or `*.corp.example` for all names below it.
HostPattern = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_.-]{0,252})$",
        description="a host name without scheme and port, or *.corp.example",
    ),
]
#: Scheme, host and port of a web page, as browsers send it in `Origin`.
WebOrigin = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^[A-Za-z][A-Za-z0-9+.-]*://[^/\s]+/?$",
        description="scheme, host and port of a site, such as https://ui.corp.example",
    ),
]
FileMode = Annotated[
    str, msgspec.Meta(pattern="^0?[0-7]{3}$", description='permissions such as "660"')
]


class HttpLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the HTTP listener, and limits of the HTTP API.

    Attributes:
        body_bytes_max: Largest request body, except KV values (always 512 KiB) and snapshots.
        snapshot_bytes_max: Largest snapshot that can be restored.
        watchers_max: Limit for blocking queries that wait at the same time. More are refused (429).
        write_timeout_s: Time for which a write may wait for the cluster. Without a leader, a write
            is refused after 4 s, and certainly has no effect.
        read_timeout_s: Time for which a read may wait for the cluster. Once this process has been
            cut off for 5 s, reads wait 5 s less.
        keepalive_s: Time after which an idle connection is closed.
        connections_max: Limit for open connections. More are refused (429) and closed. 0: half the
            number of files that the process may open; on a server all but 2,048, if that is more.
            An agent closes idle ones first, and keeps a sixteenth free of blocking queries.
        connections_per_client_max: Limit for the open connections of one client address. 0: three
            quarters of `connections_max`.
        fast_path: Answer the most frequent requests in front of the HTTP framework
            (docs/adr/0011-the-short-way.md). The framework gives the same responses, more slowly,
            and refuses no requests under overload (docs/adr/0029-admission-by-time.md).
            Terraform's provider for Consul needs the fast path.
        short_way: Former name of `fast_path`. `false` in either of them turns the fast path off.
        allowed_hosts: Further names under which clients reach this process:
            `registry.corp.example`, or `*.corp.example` for all names below a domain. These need no
            entry: IP addresses, names without a dot, the node's name, names in `join`, the DNS
            domain, `localhost.localdomain`, and the host's names in containers, such as
            `host.docker.internal` and `host.containers.internal`.
        allowed_origins: Sites whose web pages may send changes, such as `https://ui.corp.example`.
        host_check: Connections on which a request with an unknown name in its `Host` header is
            refused (403): those to a loopback address, or all. On other connections the request is
            answered, and the name is logged once.
        unix_socket: Path of a Unix socket on which the API is served, besides its port.
        unix_socket_mode: Permissions of that socket, octal. A user who may write to it may connect.
    """

    body_bytes_max: Count = 1 << 20
    snapshot_bytes_max: Count = 1 << 30
    watchers_max: Count = 100_000
    write_timeout_s: Seconds = 10.0
    read_timeout_s: Seconds = 5.0
    keepalive_s: Seconds = 75.0
    connections_max: CountOrDerived = 0
    connections_per_client_max: CountOrDerived = 0
    fast_path: bool = True
    short_way: bool = True
    allowed_hosts: tuple[HostPattern, ...] = ()
    allowed_origins: tuple[WebOrigin, ...] = ()
    host_check: Literal["loopback", "all"] = "loopback"
    unix_socket: str = ""
    unix_socket_mode: FileMode = "600"

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "fast_path", self.fast_path and self.short_way)
