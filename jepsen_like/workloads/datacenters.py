"""Two datacenters: the run's cluster is west, and joins east. Each worker has one of five jobs.

* f `read`, `write`, `cas`: the workload `register`, at hosts of west with `?dc=east`.
* f `publish`: a server of east gives an instance a new number, as its address.
* f `lookup`: west looks that instance up; the key says how. The result is [number, age]. The number
  is null without an instance; the age is in seconds, 0 if confirmed, and null for DNS.
* f `local`: west writes and reads a key of its own, and renews a session.
* f `call`: a mesh call to east, with value and result as in the workload `mesh`. The key is
  "allowed" or "denied", as the intentions of east have it.
* f `converge`, at the end: a host shows the same number as east in every way, and forwards a read.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from jepsen_like.checkers.datacenters import check_datacenters
from jepsen_like.checkers.verdict import Checker
from jepsen_like.client import Client, NoResponse, Response
from jepsen_like.environment.api import EAST
from jepsen_like.history import Type
from jepsen_like.mesh import layout
from jepsen_like.workloads import keys, mesh_calls, remote_calls
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.mesh import Mesh
from jepsen_like.workloads.register import Register
from jepsen_like.workloads.steps import Ended, decoded, read, shown, write

_NAME: Final = "jepsen-remote"
_MODES: Final = ("default", "consistent", "stale", "cached", "dns")
#: Longer than the timeouts of a server, so that the history has its errors.
_TIMEOUT_S: Final = 12.0
_FIRST_ADDRESS: Final = IPv4Address("198.18.0.0")
#: West gets only the rights in east that the workload needs.
_POLICY: Final = {"Name": "jepsen-west", "Rules": 'key_prefix "jepsen/" { policy = "write" }'}
_GRANT: Final = {"Policies": [_POLICY["Name"]]}
#: Terms of the join, for clusters with HTTPS and access control, with the latter, and with neither.
_TERMS: Final[tuple[dict[str, Any], ...]] = (
    _GRANT,
    {**_GRANT, "Insecure": True},
    {"Insecure": True},
)


class _ToEast:
    """A client whose requests name the datacenter east."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.stream, self.resolve = client.stream, client.resolve

    async def request(self, node: str, method: str, path: str, **options: Any) -> Response:
        options["params"] = {**(options.get("params") or {}), "dc": "east"}
        options["timeout_s"] = _TIMEOUT_S
        return await self._client.request(node, method, path, **options)


class Datacenters(Register):
    """Registers, lookups and mesh calls in a second datacenter, beside local work.

    Args:
        prompt_s: Time limit for requests that must not wait for the other datacenter.
        calls: Make mesh calls. They need the programs of `jepsen_like.mesh`.
    """

    name = "datacenters"
    agents = 1
    east = True
    timeout_s = 2 * _TIMEOUT_S
    rules = f'acl = "write"\n{Mesh.rules}'

    def __init__(self, *, prompt_s: float = 3.0, calls: bool = True) -> None:
        super().__init__()
        self._prompt_s = prompt_s
        self._has_calls = calls
        self._published = self._called = 0
        self._session = ""

    async def setup(self, context: Context) -> None:
        """Register the instance, join the datacenters, and wait until all hosts know that."""
        client, west = context.client, context.servers[0]
        await _insist(partial(_publish, client, EAST[0], 0))
        await _put(client, west, "catalog/register", Node="jepsen-west", Address="192.0.2.1")
        made = await _put(client, west, "session/create", Node="jepsen-west", TTL="5m", Checks=[])
        self._session = decoded(made, dict)["ID"]
        terms = await _invite(client)
        await _insist(partial(_put, client, west, "datacenters/join", Name="west", **terms))
        for node in (*context.servers, *context.agents):
            await _insist(partial(_converge, client, node))
        for step in remote_calls.setup_steps(context) if self._has_calls else ():
            await _insist(step)

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker's job, so that a job that waits delays no other."""
        node = context.rng.choice((*context.servers, *context.agents))
        match context.worker % (5 if self._has_calls else 4):
            case 0:
                return Invocation("lookup", context.rng.choice(_MODES), node=node)
            case 1:
                found = replace(super().next(context), node=node)
                # Stale reads may go back, since any server of east answers them.
                return replace(found, value="default") if found.value == "stale" else found
            case 2:
                self._published += 1
                return Invocation("publish", value=self._published, node=context.rng.choice(EAST))
            case 3:
                return Invocation("local", node=node)
            case _:
                return self._call(context, context.rng.choice(layout.callers(context.agents)))

    def _call(self, context: Context, caller: str) -> Invocation:
        self._called += 1
        return remote_calls.drawn(context, self._called, caller)

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        client, value, index = context.client, invocation.value, None
        match invocation.f:
            case "lookup":
                value = await _look_up(client, node, invocation.key or "")
            case "publish":
                index = (await _publish(client, node, value)).index
            case "local":
                await keys.put(client, node, "jepsen/local", b"")
                await keys.get(client, node, "jepsen/local")
                await _put(client, node, f"session/renew/{self._session}")
            case "call":
                return await mesh_calls.make(client, node, mesh_calls.Call(**value))
            case "converge":
                await _converge(client, node)
            case _:
                remote = replace(context, client=_ToEast(client))
                return await super().steps(remote, node, invocation)
        return Completion(Type.OK, value, node, index)

    def final(self, context: Context) -> Iterator[Invocation]:
        """Compare each host with east, make a call of each caller, and read the registers."""
        for node in (*context.servers, *context.agents):
            yield Invocation("converge", node=node)
        for caller in layout.callers(context.agents) if self._has_calls else ():
            yield self._call(context, caller)
        yield from super().final(context)

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.datacenters`."""
        return partial(check_datacenters, prompt_s=self._prompt_s)


async def _insist(step: Callable[[], Awaitable[object]]) -> object:
    for _ in range(40):
        with suppress(Ended):
            return await step()
        await asyncio.sleep(0.5)
    return await step()


async def _put(client: Client, node: str, path: str, **body: Any) -> Response:
    return await write(client, node, "PUT", f"/v1/{path}", body=msgspec.json.encode(body))


async def _invite(client: Client) -> dict[str, Any]:
    """Return the terms of west for the safest join that east accepts. West grants nothing."""
    with suppress(Ended):  # it has no access control
        await _put(client, EAST[0], "acl/policy", **_POLICY)
    for terms in _TERMS:
        with suppress(Ended):
            body = {"Name": "east", "Services": [layout.API], **terms}
            made = await _put(client, EAST[0], "datacenters/invite", **body)
            invitation = decoded(made, dict)["Invitation"]
            return {"Insecure": "Insecure" in terms, "Invitation": invitation}
    raise Ended(Type.FAIL, "east makes no invitation")


async def _publish(client: Client, node: str, number: int) -> Response:
    service = {"Service": _NAME, "Address": str(_FIRST_ADDRESS + number)}
    body = {"Node": _NAME, "Address": "192.0.2.2", "Service": service}
    return await _put(client, node, "catalog/register", **body)


async def _look_up(client: Client, node: str, mode: str) -> tuple[int | None, float | None]:
    """Return the result of a `lookup`."""
    if mode == "dns":
        try:
            found, age_s = await client.resolve(node, f"{_NAME}.service.east.consul", "A", 5), None
        except NoResponse as error:
            raise Ended(Type.FAIL, str(error)) from error
    else:
        params = {} if mode == "default" else {mode: ""}
        response = await read(_ToEast(client), node, f"/v1/health/service/{_NAME}", params=params)
        found = [row["Service"]["Address"] for row in shown(response, list)]
        is_stale = response.headers.get("x-consul-effective-consistency") == "stale"
        is_confirmed = mode == "consistent" or not is_stale
        age_s = 0 if is_confirmed else int(response.headers["x-consul-lastcontact"]) / 1000
    return (int(IPv4Address(found[0])) - int(_FIRST_ADDRESS) if found else None), age_s


async def _converge(client: Client, node: str) -> None:
    expected, _ = await _look_up(client, EAST[0], "consistent")
    for mode in _MODES:
        if (found := (await _look_up(client, node, mode))[0]) != expected:
            raise Ended(Type.FAIL, f"{mode} shows {found}, and east has {expected}")
    await keys.get(_ToEast(client), node, "jepsen/local")
