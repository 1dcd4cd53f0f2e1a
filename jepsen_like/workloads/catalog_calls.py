"""Requests to register and find instances of services: through servers, agents and DNS."""

import asyncio
from collections.abc import Mapping
from typing import Any

import msgspec

from jepsen_like.client import Client, NoResponse, NotSent, Response
from jepsen_like.history import Type
from jepsen_like.workloads.base import Context
from jepsen_like.workloads.steps import Ended, read, refusal, shown, write

#: An agent responds to a registration within this time, also without a server.
AGENT_TIMEOUT_S = 8.0
_SETUP_PAUSE_S = 0.2
_SERF_HEALTH = "serfHealth"
_SRV_PORT = 2  #: position of the port in the text of an SRV record


class Placement(msgspec.Struct, frozen=True):
    """An instance on a host without an agent, registered through servers.

    Attributes:
        host: Name of its node in the catalog.
        address: Address of that node.
        service: Name of its service.
        instance: Its id.
        port: Its port; it identifies the instance in DNS.
        meta: Its metadata.
    """

    host: str
    address: str
    service: str
    instance: str
    port: int
    meta: dict[str, str] = {}

    @property
    def check_id(self) -> str:
        """Id of the instance's check."""
        return f"check-{self.instance}"


class _Service(msgspec.Struct, frozen=True, rename={"id": "ID"}):
    id: str


class _Check(msgspec.Struct, frozen=True, rename={"check_id": "CheckID", "status": "Status"}):
    check_id: str
    status: str


class Entry(msgspec.Struct, frozen=True, rename={"service": "Service", "checks": "Checks"}):
    """An instance with its checks, as in /v1/health/service."""

    service: _Service
    checks: list[_Check]

    def passing(self, *, host_too: bool) -> bool:
        """Return whether none of its checks is critical.

        Args:
            host_too: Include the health of its host, which changes without any operation.
        """
        return all(
            check.status != "critical"
            for check in self.checks
            if host_too or check.check_id != _SERF_HEALTH
        )


async def add_host(context: Context, host: str, address: str) -> None:
    """Register a host without an agent; repeat until that succeeds."""
    body = msgspec.json.encode({"Node": host, "Address": address})
    while True:
        node = context.rng.choice(context.servers)
        try:
            await write(context.client, node, "PUT", "/v1/catalog/register", body=body)
        except Ended:
            await asyncio.sleep(_SETUP_PAUSE_S)
        else:
            return


async def register(
    client: Client, node: str, what: Placement, *, passing: bool | None = None
) -> int | None:
    """Register an instance through a server; return the index of the change.

    Args:
        client: Sends the request.
        node: The server.
        what: The instance.
        passing: Status of its check; None: register no check.

    Raises:
        Ended: See `write`.
    """
    service = {
        "ID": what.instance,
        "Service": what.service,
        "Port": what.port,
        "Meta": what.meta,
    }
    body = _host(what) | {"Service": service}
    if passing is not None:
        body["Check"] = _check(what, passing=passing)
    return await _send(client, node, "register", body)


async def set_health(client: Client, node: str, what: Placement, *, passing: bool) -> int | None:
    """Set the status of an instance's check; raise `Ended` (FAIL) without such an instance."""
    body = _host(what) | {"Check": _check(what, passing=passing)}
    return await _send(client, node, "register", body)


async def deregister(client: Client, node: str, what: Placement) -> int | None:
    """Remove an instance and its check through a server; return the index of the change."""
    body = {"Node": what.host, "ServiceID": what.instance}
    return await _send(client, node, "deregister", body)


def _host(what: Placement) -> dict[str, Any]:
    return {"Node": what.host, "Address": what.address, "SkipNodeUpdate": True}


def _check(what: Placement, *, passing: bool) -> dict[str, str]:
    return {
        "CheckID": what.check_id,
        "Name": what.check_id,
        "ServiceID": what.instance,
        "Status": "passing" if passing else "critical",
    }


async def _send(client: Client, node: str, verb: str, body: Mapping[str, Any]) -> int | None:
    path = f"/v1/catalog/{verb}"
    return (await write(client, node, "PUT", path, body=msgspec.json.encode(body))).index


async def tell_agent(
    client: Client, agent: str, path: str, body: Mapping[str, Any] | None = None
) -> Response:
    """Send an agent a change of its own host.

    An agent first accepts a change, then waits for disk and catalog. So a failure is definite only
    if the agent did not get the request, did not understand it, or does not have the check.

    Raises:
        Ended: FAIL or INFO.
    """
    data = b"" if body is None else msgspec.json.encode(body)
    try:
        response = await client.request(
            agent, "PUT", f"/v1/agent/{path}", body=data, timeout_s=AGENT_TIMEOUT_S
        )
    except NotSent as error:
        raise Ended(Type.FAIL, f"not sent: {error}") from error
    except NoResponse as error:
        raise Ended(Type.INFO, f"no answer: {error}") from error
    if response.status == 200:
        return response
    # Agents of 0.5 respond to an unknown check with 500.
    unheard = 400 <= response.status < 500 or b"does not have associated TTL" in response.body
    raise Ended(Type.FAIL if unheard else Type.INFO, refusal(response))


async def entries(
    client: Client, node: str, service: str, *, params: Mapping[str, str]
) -> tuple[list[Entry], Response]:
    """Return the instances of a service by HTTP, and the response.

    Raises:
        Ended: FAIL: there was no answer.
    """
    response = await read(client, node, f"/v1/health/service/{service}", params=params)
    if response.status != 200:
        raise Ended(Type.FAIL, refusal(response))
    found: list[Entry] = shown(response, list[Entry])
    return found, response


async def ports(client: Client, node: str, service: str) -> list[int]:
    """Return the ports of the passing instances of a service, by DNS.

    Raises:
        Ended: FAIL: there was no answer.
    """
    try:
        records = await client.resolve(node, f"{service}.service.consul", "SRV")
    except (NotSent, NoResponse) as error:
        raise Ended(Type.FAIL, f"no answer: {error}") from error
    return [int(record.split()[_SRV_PORT]) for record in records]
