"""Registration of the service behind a sidecar, if nobody else registers it.

Look-ups, DNS and the page list services, not their sidecars. So a sidecar with `--local-port`
registers its service, too. This registration gives way to any other one of the same program.
"""

import contextlib
from collections.abc import Mapping
from typing import Any, Final

from raftreg.client.options import segment
from raftreg.config.addresses import is_loopback
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import NotFound

#: Marks a registration that a sidecar made: in `Meta` of a service, in `Proxy.Config` of a sidecar.
MARK: Final = {"registered_by": "raftreg proxy"}


def is_by_sidecar(service: Mapping[str, Any]) -> bool:
    """Return whether a sidecar has registered a service."""
    return MARK.items() <= (service.get("Meta") or {}).items()


class ServiceRegistration:
    """Keeps the service of a sidecar registered, with the health of the sidecar.

    Args:
        agent: The local agent.
        settings: Settings of the sidecar.
    """

    def __init__(self, agent: AgentClient, settings: SidecarSettings) -> None:
        self._agent = agent
        self._settings = settings
        self._id = settings.instance_id
        self._check_id = f"raftreg-proxy-service:{self._id}"
        self._token = ""  # that of the registration, which the agent keeps

    async def update(self, sidecar: Mapping[str, Any]) -> str:
        """Register the service, or withdraw that if somebody else has; return the instance's id.

        Args:
            sidecar: Registration of the sidecar.
        """
        services = await self._services()
        for id_, each in services.items():
            is_same = (each["Service"], each.get("Port")) == (
                self._settings.service,
                self._settings.local_port,
            )
            if (is_same or id_ == self._id) and not is_by_sidecar(each):
                await self._deregister(services)
                return id_
        body = self._body(sidecar)
        found, token = services.get(self._id, {}), self._agent.token()
        if token != self._token or any(found.get(key) != body[key] for key in ("Address", "Port")):
            await self._agent.ask("PUT", "/v1/agent/service/register", json=body)
            self._token = token
        return self._id

    async def remove(self) -> None:
        """Remove the registration, unless somebody else has replaced it."""
        await self._deregister(await self._services())

    async def remove_check(self) -> None:
        """Remove the check, which stays when somebody else replaces the registration."""
        await self._remove("check", self._check_id)

    def _body(self, sidecar: Mapping[str, Any]) -> dict[str, Any]:
        """Return the registration. A loopback address is replaced by that of the sidecar."""
        address = self._settings.local_address
        check = {"CheckID": self._check_id, "Name": "Sidecar", "AliasService": sidecar["ID"]}
        return {
            "ID": self._id,
            "Name": self._settings.service,
            "Address": sidecar["Address"] if is_loopback(address) else address,
            "Port": self._settings.local_port,
            "Meta": MARK,
            "Checks": [check],
        }

    async def _services(self) -> dict[str, dict[str, Any]]:
        response = await self._agent.ask("GET", "/v1/agent/services")
        found: dict[str, dict[str, Any]] = response.json(dict[str, dict[str, Any]])
        return found

    async def _deregister(self, services: Mapping[str, Mapping[str, Any]]) -> None:
        if is_by_sidecar(services.get(self._id, {})):
            await self._remove("service", self._id)

    async def _remove(self, kind: str, id_: str) -> None:
        with contextlib.suppress(NotFound):
            await self._agent.ask("PUT", f"/v1/agent/{kind}/deregister/{segment(id_)}")
