"""Services and checks of the agent that the client talks to: `client.agent`."""

from typing import Any

import msgspec

from raftreg.client import records
from raftreg.client.options import Params, flag, segment
from raftreg.client.requester import Requester
from raftreg.model import Check, ServiceInstance, Status


class AggregatedHealth(msgspec.Struct, frozen=True, kw_only=True):
    """Worst status of an instance's checks; `text` is "maintenance" in maintenance mode."""

    text: str
    http_status: int


_VERB = {Status.PASSING: "pass", Status.WARNING: "warn", Status.CRITICAL: "fail"}


class AgentAPI:
    """Instances and checks of one host. Every call may be repeated without further effect."""

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def self(self) -> dict[str, Any]:
        """Return configuration and identity of the agent."""
        return await self._object("/v1/agent/self")

    async def host_address(self) -> str:
        """Return the address of the agent's host, which instances without an address have."""
        response = await self._client.request("GET", "/v1/agent/mesh/host", accept=(200, 404))
        if response.status == 404:  # Consul; this request needs more rights
            return str((await self.self()).get("Member", {}).get("Addr", ""))
        return str(response.json(dict[str, str])["Address"])

    async def members(self, *, wan: bool = False) -> list[dict[str, Any]]:
        """Return the members of the cluster (servers and agents) as the agent knows them.

        With `wan`, return the servers of all datacenters.
        """
        response = await self._client.request(
            "GET", "/v1/agent/members", params={"wan": 1} if wan else None
        )
        found: list[dict[str, Any]] = response.json(list[dict[str, Any]])
        return found

    async def services(self) -> dict[str, ServiceInstance]:
        """Return the agent's instances by id."""
        return records.agent_services(await self._client.request("GET", "/v1/agent/services"))

    async def service(self, service_id: str) -> dict[str, Any] | None:
        """Return the registration of an instance; None when the agent has no such instance."""
        response = await self._client.request(
            "GET", f"/v1/agent/service/{segment(service_id)}", accept=(200, 404)
        )
        if response.status == 404:
            return None
        found: dict[str, Any] = response.json(dict[str, Any])
        return found

    async def checks(self, *, filter_: str = "") -> dict[str, Check]:
        """Return the agent's checks by id: all, or those that a filter expression selects."""
        params = {"filter": filter_ or None}
        response = await self._client.request("GET", "/v1/agent/checks", params=params)
        return records.agent_checks(response)

    async def register_service(
        self, definition: dict[str, Any], *, replace_existing_checks: bool = False
    ) -> None:
        """Register an instance (Consul's JSON object: Name, ID, Port, Check, …)."""
        await self._put(
            "service/register",
            json=definition,
            query={"replace-existing-checks": flag(replace_existing_checks)},
        )

    async def deregister_service(self, service_id: str) -> None:
        """Remove an instance. Does nothing when there is no such instance."""
        await self._put(f"service/deregister/{segment(service_id)}", tolerate_missing=True)

    async def register_check(self, definition: dict[str, Any]) -> None:
        """Register a check (Consul's JSON object)."""
        await self._put("check/register", json=definition)

    async def deregister_check(self, check_id: str) -> None:
        """Remove a check. Does nothing when there is no such check."""
        await self._put(f"check/deregister/{segment(check_id)}", tolerate_missing=True)

    async def set_check(self, check_id: str, status: Status, *, note: str = "") -> None:
        """Update the status of a TTL check."""
        await self._put(
            f"check/{_VERB[Status(status)]}/{segment(check_id)}", query={"note": note or None}
        )

    async def update_check(self, check_id: str, status: Status, *, output: str = "") -> None:
        """Update status and output of a TTL check; for outputs that are too long for a URL."""
        await self._put(
            f"check/update/{segment(check_id)}",
            json={"Status": Status(status).value, "Output": output},
        )

    async def maintenance(self, enable: bool, *, reason: str = "") -> None:
        """Set the maintenance mode of the host, which removes all its instances from discovery."""
        await self._put("maintenance", query=_maintenance(enable, reason))

    async def service_maintenance(self, service_id: str, enable: bool, *, reason: str = "") -> None:
        """Set the maintenance mode of an instance, which removes it from discovery."""
        await self._put(
            f"service/maintenance/{segment(service_id)}",
            query=_maintenance(enable, reason),
        )

    async def service_health(self, service_id: str) -> AggregatedHealth | None:
        """Return the health of an instance; None when the agent has no such instance."""
        response = await self._client.request(
            "GET",
            f"/v1/agent/health/service/id/{segment(service_id)}",
            params={"format": "text"},
            accept=(200, 404, 429, 503),
        )
        if response.status == 404:
            return None
        text = response.body.decode("utf-8", "replace").strip()
        return AggregatedHealth(text=text, http_status=response.status)

    async def leave(self) -> None:
        """Make the agent deregister its host and stop."""
        await self._put("leave")

    async def force_leave(self, node: str) -> None:
        """Remove a dead host and its services from the registry. Does nothing if it is alive.

        Raises:
            Rejected: The host does not exist.
        """
        await self._put(f"force-leave/{segment(node)}")

    async def reload(self) -> None:
        """Make the agent read its definitions again."""
        await self._put("reload")

    async def _object(self, path: str) -> dict[str, Any]:
        response = await self._client.request("GET", path)
        found: dict[str, Any] = response.json(dict[str, Any])
        return found

    async def _put(
        self,
        path: str,
        *,
        json: Any = None,
        tolerate_missing: bool = False,
        query: Params | None = None,
    ) -> None:
        """Send a change to the agent. `tolerate_missing`: status 404 is no error."""
        await self._client.request(
            "PUT",
            f"/v1/agent/{path}",
            params=query,
            json=json,
            accept=(200, 404) if tolerate_missing else (200,),
        )


def _maintenance(enable: bool, reason: str) -> Params:
    return {"enable": str(enable).lower(), "reason": reason or None}
