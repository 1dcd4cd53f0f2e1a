"""Bootstrap configuration and arguments of Envoy. Pure.

The bootstrap contains only the identity of the sidecar and the address of the agent, which sends
everything else. https://www.envoyproxy.io/docs/envoy/latest/configuration/overview
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from raftreg.config import join_host_port
from raftreg.config.addresses import is_address
from raftreg_agent.mesh.xds.resources.clusters import BY_NAME
from raftreg_agent.mesh.xds.resources.messages import AGENT, SOURCE, socket, span
from raftreg_cli.envoy.token_secret import sending

#: Limit of concurrent requests to the agent: Envoy keeps one open per upstream service.
_WAITING_MAX: Final = 10_000
#: Limit of incoming connections.
_CONNECTIONS_MAX: Final = 50_000
#: Interval at which Envoy merges its histograms.
FLUSH_S: Final = 1.0


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """Identity of a sidecar, which Envoy sends to the agent.

    Attributes:
        service: Service behind the sidecar.
        proxy_id: Id of the sidecar's registration.
        instance: Distinguishes several Envoys with one registration.
        upstreams: Upstreams in addition to those of the registration, as for `--upstream`.
        version_log: Path of the file for the calls to services in a rollout; "": none.
    """

    service: str
    proxy_id: str
    instance: str = ""
    upstreams: tuple[str, ...] = ()
    version_log: str = ""


Address = tuple[str, int]


def bootstrap(
    identity: Identity,
    agent: Address | Path,
    admin: Address,
    tls: dict[str, Any] | None = None,
    token: str = "",
    *,
    secret: Path | None = None,
) -> dict[str, Any]:
    """Return the bootstrap configuration.

    Args:
        identity: Identity of the sidecar.
        agent: Address of the agent's HTTP API, or path of its Unix socket.
        admin: Listen address of Envoy's admin interface.
        tls: Transport socket for HTTPS; None for plain HTTP.
        token: Token for the agent; "" for none. Envoy sends it in the metadata of the node.
        secret: File of a secret with a token that has precedence, and may change; None for none.
    """
    monitor = {
        "name": "envoy.resource_monitors.global_downstream_max_connections",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.resource_monitors."
            "downstream_connections.v3.DownstreamConnectionsConfig",
            "max_active_downstream_connections": _CONNECTIONS_MAX,
        },
    }
    return {
        "node": {
            "id": identity.proxy_id,
            "cluster": identity.service,
            "metadata": {
                "instance": identity.instance,
                "admin": join_host_port(*admin),
                "upstreams": list(identity.upstreams),
                **({"token": token} if token else {}),
                **({"version_log": identity.version_log} if identity.version_log else {}),
            },
        },
        "admin": {"address": socket(*admin)},
        "dynamic_resources": {"cds_config": SOURCE, "lds_config": SOURCE},
        "static_resources": {
            "clusters": [_agent_cluster(agent, tls) | (sending(secret) if secret else {})]
        },
        "overload_manager": {"resource_monitors": [monitor]},
        "stats_flush_interval": span(FLUSH_S),
    }


def arguments(config_file: str, given: Sequence[str], *, drain_s: float) -> list[str]:
    """Return Envoy's command-line arguments: the given ones, and defaults for the others.

    Args:
        config_file: File with the bootstrap configuration.
        given: Arguments of the user.
        drain_s: Time limit for the connections of a listener that was changed, in seconds.
    """
    named = {each.partition("=")[0] for each in given}
    found = ["--config-path", config_file]
    for names, values in _DEFAULTS:
        if not named.intersection(names):
            found += [names[0], *values]
    if "--drain-time-s" not in named:
        found += ["--drain-time-s", str(max(round(drain_s), 1))]
    return [*found, *given]


#: Names of an argument with its default. Two workers, because each has its own circuit breakers.
#: `config:error`, because Envoy would log dozens of failed requests a second without its agent.
_DEFAULTS: Final[Sequence[tuple[tuple[str, ...], tuple[str, ...]]]] = (
    (("--concurrency",), ("2",)),
    (("--log-level", "-l"), ("warning",)),
    (("--component-log-level",), ("config:error",)),
    (("--file-flush-interval-msec",), ("1000",)),
    (("--disable-hot-restart", "--restart-epoch", "--base-id", "--use-dynamic-base-id"), ()),
)


def _agent_cluster(agent: Address | Path, tls: dict[str, Any] | None) -> dict[str, Any]:
    """Return the cluster through which Envoy reaches the agent."""
    limits = dict.fromkeys(
        ("max_connections", "max_pending_requests", "max_requests"), _WAITING_MAX
    )
    found: dict[str, Any] = {"type": "STATIC"}
    if isinstance(agent, Path):
        address = {"pipe": {"path": str(agent)}}
    else:
        address = socket(*agent)
        found = found if is_address(agent[0]) else BY_NAME
    endpoint = {"endpoint": {"address": address}}
    return {
        "name": AGENT,
        **found,
        **({} if tls is None else {"transport_socket": tls}),
        "connect_timeout": "1s",
        "circuit_breakers": {"thresholds": [limits]},
        "load_assignment": {"cluster_name": AGENT, "endpoints": [{"lb_endpoints": [endpoint]}]},
    }
