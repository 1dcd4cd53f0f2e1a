"""Static bootstrap for Envoy with all resources, so that it validates them at once."""

from typing import Any

import msgspec

from raftreg_agent.mesh.xds.resources.build import Kind, Resources


def static(resources: Resources) -> dict[str, Any]:
    """Return a bootstrap with these resources."""
    body = msgspec.json.encode({kind.name: each for kind, each in resources.by_kind.items()})
    named: dict[str, dict[str, Any]] = msgspec.json.decode(body)
    _take_in(named[Kind.LISTENER.name], named[Kind.ROUTES.name])
    _take_in(named[Kind.CLUSTER.name], {})
    for name, cluster in named[Kind.CLUSTER.name].items():
        if cluster.pop("eds_cluster_config", None):
            cluster |= {"type": "STATIC", "load_assignment": named[Kind.ENDPOINTS.name][name]}
    return {
        "static_resources": {
            "clusters": list(named[Kind.CLUSTER.name].values()),
            "listeners": list(named[Kind.LISTENER.name].values()),
            "secrets": list(named[Kind.SECRET.name].values()),
        }
    }


def _take_in(part: Any, routes: dict[str, Any]) -> None:
    """Replace a reference to a resource by the resource."""
    if isinstance(part, list):
        for each in part:
            _take_in(each, routes)
    elif isinstance(part, dict):
        part.pop("sds_config", None)
        if found := part.pop("rds", None):
            part["route_config"] = routes[found["route_config_name"]]
        for each in part.values():
            _take_in(each, routes)
