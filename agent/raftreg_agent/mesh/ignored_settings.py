"""Settings in a sidecar's registration that have no effect here. Pure."""

from collections.abc import Iterable, Iterator

from raftreg.model import ServiceInstance
from raftreg.problems import Problem
from raftreg.schema.catalog.proxies import CONNECT_PROXY
from raftreg.schema.config.unapplied import PROXY, restrictions, warnings


def ignored_settings(sidecar: ServiceInstance, *datacenters: str) -> Iterator[str]:
    """Yield each ignored setting of a sidecar's registration, with the reason.

    Args:
        sidecar: The registration.
        datacenters: Names of this datacenter and of the joined ones.
    """
    proxy = sidecar.proxy
    yield from warnings(PROXY, proxy)
    for at, path in enumerate((proxy.get("Expose") or {}).get("Paths") or ()):
        if not path.get("ListenerPort") or not path.get("Path", "").startswith("/"):
            yield f"Proxy.Expose.Paths[{at}] needs ListenerPort and a Path that begins with /"
    for at, upstream in enumerate(proxy.get("Upstreams") or ()):
        if upstream.get("Datacenter", "").lower() not in ("", *map(str.lower, datacenters)):
            yield f"Proxy.Upstreams[{at}].Datacenter is not joined, so its calls fail"


def ignored_restrictions(rows: Iterable[ServiceInstance]) -> Iterator[Problem]:
    """Yield a problem for each stored sidecar that a new registration would refuse."""
    for row in rows:
        for text in restrictions(PROXY, row.proxy)[:1] if row.kind == CONNECT_PROXY else ():
            yield Problem(
                "restriction_ignored",
                f"The sidecar {row.id!r} allows more than its registration names: {text}.",
                "Register it again without that field.",
                subject=f"service {row.name}",
                part=row.id,
            )
