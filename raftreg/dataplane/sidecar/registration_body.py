"""JSON of a sidecar's registration and of its TTL check, as the agent's API has it. Pure."""

from typing import Any, Final

from raftreg.client.liveness.program_check import PROGRAM
from raftreg.client.records import duration_text
from raftreg.config import is_wildcard
from raftreg.dataplane.sidecar.service_registration import MARK
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.model import SIDECAR_CHECK_PREFIX, SIDECAR_STOPPED
from raftreg.schema.catalog.proxies import ASIDE, CONNECT_PROXY, OWN_SIDECAR

CHECK_TTL_S: Final = 10.0
#: Time after which the agent removes the registration of a stopped sidecar; agents accept no less.
KEPT_S: Final = 60.0


def registration_body(
    settings: SidecarSettings,
    service: dict[str, Any] | None,
    *,
    proxy_id: str,
    process_id: str,
    address: str,
    public_port: int,
    check: dict[str, Any],
) -> dict[str, Any]:
    """Return the registration, with Consul's alias check for sidecars and the TTL check.

    Args:
        settings: Settings of the sidecar.
        service: Registration of the service; None without one.
        proxy_id: Id of the registration.
        process_id: Distinguishes the process from other sidecars of the same instance.
        address: Address at which the sidecar listens.
        public_port: Port at which it accepts calls.
        check: Result of `ttl_check`.
    """
    proxy: dict[str, Any] = {
        "DestinationServiceName": settings.service,
        "LocalServiceAddress": settings.local_address,
        "Config": {"bind_address": address, "life": process_id, **MARK},
        "Upstreams": [
            {"DestinationName": name, "LocalBindAddress": local, "LocalBindPort": port}
            for (local, port), name in settings.upstream_places.items()
        ],
    }
    if settings.owner:
        proxy["Config"][PROGRAM] = settings.owner
    # As with `SidecarService`, a sidecar at the address of its host registers none.
    is_own_address = settings.bind or address == (service or {}).get("Address")
    published = address if is_own_address and not is_wildcard(address) else ""
    checks = [check]
    if service is not None:
        proxy["DestinationServiceID"] = service["ID"]
        checks.append({"Name": f"Alias of {service['ID']}", "AliasService": service["ID"]})
    if settings.local_port:
        proxy["LocalServicePort"] = settings.local_port
    return {
        "ID": proxy_id,
        "Name": f"{settings.service}-sidecar-proxy",
        "Kind": CONNECT_PROXY,
        "Address": settings.advertise or published,
        "Port": public_port,
        "Proxy": proxy,
        "Checks": checks,
    }


def marked_aside(body: dict[str, Any]) -> dict[str, Any]:
    """Return the registration with the mark that the service may be called directly."""
    proxy = body["Proxy"]
    return {**body, "Proxy": {**proxy, "Config": {**proxy["Config"], ASIDE: True}}}


def check_id(proxy_id: str) -> str:
    """Return the id of a sidecar's TTL check."""
    return SIDECAR_CHECK_PREFIX + proxy_id


def ttl_check(proxy_id: str, *, is_envoy: bool) -> dict[str, Any]:
    """Return the check that a sidecar keeps passing while it accepts calls."""
    return {
        "CheckID": check_id(proxy_id),
        "Name": "Sidecar at work",
        "Notes": "raftreg envoy" if is_envoy else OWN_SIDECAR,
        "TTL": duration_text(CHECK_TTL_S),
        "Status": "critical",
    }


def last_check(check: dict[str, Any]) -> dict[str, Any]:
    """Return the check with the order to remove the registration after `KEPT_S`."""
    return check | {
        "Name": SIDECAR_STOPPED,
        "DeregisterCriticalServiceAfter": duration_text(KEPT_S),
    }


def service_id_of(registration: dict[str, Any]) -> str:
    """Return the id of the instance behind a sidecar; "" if the registration names none."""
    return str((registration.get("Proxy") or {}).get("DestinationServiceID") or "")


def config_of(registration: dict[str, Any]) -> dict[str, Any]:
    """Return `Proxy.Config` of a registration; empty if it is missing or no object."""
    config = (registration.get("Proxy") or {}).get("Config")
    return config if isinstance(config, dict) else {}
