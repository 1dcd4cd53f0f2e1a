"""An ordinary call of each method of the Python clients, or the reason why it is not timed.

The blocking clients have the methods of the async ones, so one table serves both.
"""

import contextlib
import inspect
from collections.abc import AsyncGenerator, AsyncIterable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

import httpx
import requests

from bench.failure import BenchFailure
from bench.holds.request import Request, uuid_of
from bench.operations.operation import Operation, Scope
from bench.operations.site import Site
from raftreg.client import RegistryClient, Status, TlsOptions, kv_op, sync
from raftreg.dataplane.client import api as mesh
from raftreg.dataplane.client import sync as sync_mesh
from raftreg.errors import RaftregError
from raftreg.service.httpx import MeshTransport
from raftreg.service.requests import MeshAdapter


class _Call(NamedTuple):
    """A call of a method, such as "kv.get"; with the scope None it is never measured.

    In its arguments, `{n}` is unique for a call, and `{made}` is the result of the first call of
    its group. A function stands for its result for these values.
    """

    scope: Scope | None
    method: str
    arguments: Sequence[Any]
    options: dict[str, Any]


@dataclass
class _Settings:
    limit: int = 0


def _call(scope: Scope | None, method: str, /, *arguments: Any, **options: Any) -> _Call:
    return _Call(scope, method, arguments, options)


one, every, also = (partial(_call, scope) for scope in (Scope.ONE, Scope.ALL, None))
_KEY, _KEYS = "app/0000001", "lock/"
_QUERY = {"Name": "q{n}", "Service": {"Service": "svc-1"}}
_SERVICE = {"Name": "s{n}", "Port": 80}
_NOW = itemgetter("index")

#: While one call of a list is measured, the earlier ones prepare it, and the later ones clean up.
_TABLE: list[_Call | list[_Call]] = [
    one("lock", "k{n}"),
    one("semaphore", "k{n}", 2),
    one("registered", _SERVICE),
    one("settings", "k{n}/", _Settings),
    one("kv.get", _KEY),
    one("kv.value", _KEY),
    one("kv.watch", _KEY),
    *(every(f"kv.{name}", _KEYS) for name in ("list", "keys", "watch_tree", "watch_deltas")),
    [one("kv.put", "k{n}", b"1", ttl_s=60), one("kv.renew", "k{n}"), one("kv.delete", "k{n}")],
    [
        one("kv.cas", "k{n}/a", b"1", 0),
        one("kv.delete_tree", "k{n}/"),
        one("history.erase", "k{n}/a"),
    ],
    one("txn.run", [kv_op("get", _KEY), kv_op("set", "counter", value=b"1")]),
    [
        one("session.create", node="locker", checks=[], ttl_s=60),
        one("session.info", "{made}"),
        one("session.renew", "{made}"),
        one("kv.acquire", "k{n}", b"1", "{made}"),
        one("kv.release", "k{n}", b"1", "{made}"),
        one("session.destroy", "{made}"),
    ],
    every("session.list"),
    every("session.node", "locker"),
    [
        one("catalog.register", {"Node": "n{n}", "Address": "127.0.0.1"}),
        one("catalog.deregister", "n{n}"),
        one("history.erase_catalog", node="n{n}"),
    ],
    *(one(f"{api}.node", "node-1") for api in ("catalog", "health", "coordinate")),
    *(one(f"health.{name}", "svc-1") for name in ("service", "checks", "watch", "watch_deltas")),
    one("catalog.service", "svc-1"),
    *(every(f"catalog.{name}") for name in ("datacenters", "nodes", "services")),
    *(every(f"catalog.watch_{name}") for name in ("nodes", "services", "services_deltas")),
    every("health.services"),
    every("health.state", Status.PASSING),
    every("coordinate.nodes"),
    one("history.key", _KEY, _NOW),
    one("history.service", "svc-1", _NOW),
    every("history.keys", _KEYS, _NOW),
    every("history.tree", _KEYS, _NOW),
    one("history.timeline", key=_KEY),
    one("history.follow", since=1, key=_KEY),
    one("history.undo_pages", _NOW),
    one("history.why", "svc-1"),
    one("history.status"),
    one("history.settings", keeps_values=True),
    [
        one("query.create", _QUERY),
        one("query.get", "{made}"),
        one("query.update", "{made}", _QUERY),
        one("query.execute", "{made}"),
        one("query.delete", "{made}"),
    ],
    one("query.explain", "query-1"),
    every("query.list"),
    [
        one("agent.register_service", _SERVICE),
        one("agent.service_maintenance", "s{n}", enable=True),
        one("agent.deregister_service", "s{n}"),
    ],
    [
        one("agent.register_check", {"Name": "c{n}", "ServiceID": "local-0", "TTL": "1h"}),
        one("agent.set_check", "c{n}", Status.PASSING),
        one("agent.update_check", "c{n}", Status.WARNING),
        one("agent.deregister_check", "c{n}"),
    ],
    [every("agent.maintenance", enable=True), also("agent.maintenance", enable=False)],
    *(one(f"agent.{name}", "local-0") for name in ("service", "service_health")),
    *(one(f"agent.{name}") for name in ("self", "host_address")),
    *(every(f"agent.{name}") for name in ("services", "checks", "members", "reload")),
    *(one(name) for name in ("status.leader", "status.peers")),
    *(one(f"operator.{name}") for name in ("raft_configuration", "autopilot_health")),
    every("snapshot.save"),
    *(
        [
            one(f"acl.create_{kind}", {"Name": "a{n}"}),
            one(f"acl.{kind}", "{made[ID]}"),
            one(f"acl.{kind}_named", "a{n}"),
            one(f"acl.update_{kind}", "{made[ID]}", {"Name": "b{n}"}),
            one(f"acl.delete_{kind}", "{made[ID]}"),
        ]
        for kind in ("policy", "role")
    ),
    [
        one("acl.create_token", {}),
        one("acl.token", "{made[AccessorID]}"),
        one("acl.update_token", "{made[AccessorID]}", {"Description": "x"}),
        one("acl.rotate_token", "{made[AccessorID]}", "{made[AccessorID]}"),
        one("acl.delete_token", "{made[AccessorID]}"),
    ],
    [one("acl.clone_token", uuid_of("token-1")), also("acl.delete_token", "{made[AccessorID]}")],
    one("acl.own_token"),
    *(every(f"acl.{name}") for name in ("tokens", "policies", "roles")),
]
_MESH_METHODS = ("get", "head", "post", "put", "patch", "delete", "request", "stream")

NOT_TIMED = {
    "sends no request": (
        "add, close, distrust, pause, prefer, present_token, use, use_headers, uses, "
        "awaits_token, while_token_is, "
        "MeshClient.close, MeshClient.deadline, MeshClient.incoming, MeshClient.local, "
        "MeshClient.metrics, MeshTransport.aclose, MeshTransport.close"
    ),
    "is timed as part of the methods that use it": "request, stream, watch",
    "is timed as part of its command": "acl.login, acl.logout, snapshot.restore",
    "runs once for a cluster": "acl.bootstrap",
    "changes the members of the cluster": (
        "agent.force_leave, agent.leave, operator.add_peer, operator.remove_peer, "
        "operator.transfer_leader"
    ),
    "runs until it is stopped": "lead, MeshClient.websocket, register",
}

#: Their first result is the whole call; later ones wait for a change.
_ENDLESS = ("watch", "follow")
#: The agent's own API stands for the called service.
_CALLED = "called"
_URL = f"http://{_CALLED}/v1/status/leader"


def operations() -> list[Operation]:
    """Return the operations, with names such as `client.kv.get` and `blocking MeshClient.get`."""
    groups = [each if isinstance(each, list) else [each] for each in _TABLE]
    found = [
        Operation(
            name=f"{'blocking ' * is_blocking}client.{call.method}",
            scope=call.scope,
            before=partial(_run, group[:at], is_blocking) if at else None,
            run=partial(_run, [call], is_blocking),
            after=partial(_run, rest, is_blocking) if (rest := group[at + 1 :]) else None,
            needs_tokens=call.method.startswith("acl."),
            in_quick=call.method == "kv.get",
        )
        for is_blocking in (False, True)
        for group in groups
        for at, call in enumerate(group)
        if call.scope
    ]
    first_calls = {
        **{f"MeshClient.{name}": partial(_call_async, name) for name in _MESH_METHODS},
        **{f"blocking MeshClient.{name}": partial(_call_blocking, name) for name in _MESH_METHODS},
        "MeshTransport.handle_request": partial(_call_blocking, "httpx"),
        "MeshTransport.handle_async_request": partial(_call_blocking, "async httpx"),
        "MeshAdapter.send": partial(_call_blocking, "requests"),
    }
    return found + [
        Operation(name=name, scope=Scope.ONE, before=_register_called, run=step, in_quick=False)
        for name, step in first_calls.items()
    ]


async def _run(calls: Sequence[_Call], is_blocking: bool, site: Site, kept: dict[str, Any]) -> None:
    """Make calls with the site's clients.

    Raises:
        BenchFailure: A call has failed, or has found nothing.
    """
    if "index" not in site.kept:
        await site.send(Request("PUT /v1/kv/marker", b"1"), site.kept)
        await site.send(Request("GET /v1/kv/marker", keep=("index", "X-Consul-Index")), site.kept)
    kept["index"] = site.kept["index"]
    for call in calls:
        at_agent = call.method.startswith(("agent.", "registered", "lock", "semaphore"))
        method = attrgetter(call.method)(await _client(site, at_agent, is_blocking))
        try:
            result = method(*_filled(call.arguments, kept), **_filled(call.options, kept))
            kept.setdefault("made", await _finished(result, call.method))
        except RaftregError as error:
            raise BenchFailure(f"{call.method}: {error.message}") from error


async def _client(site: Site, at_agent: bool, is_blocking: bool) -> Any:
    """Return a client that lasts as long as the site."""
    name = f"client {at_agent=} {is_blocking=}"
    if name not in site.kept:
        address = f"http://{site.agent}" if at_agent else site.url
        tls = TlsOptions(ca_file=str(site.ca_file)) if site.ca_file and not at_agent else None
        site.kept[name] = (
            site.exits.enter_context(sync.RegistryClient(address, token=site.token, tls=tls))
            if is_blocking
            else await site.exits.enter_async_context(
                RegistryClient(address, token=site.token, tls=tls)
            )
        )
    return site.kept[name]


def _filled(value: Any, kept: dict[str, Any]) -> Any:
    """Return an argument with the values of a call; see `_Call`."""
    if type(value) is str:
        return value.format_map(kept)
    if isinstance(value, dict):
        return {name: _filled(each, kept) for name, each in value.items()}
    if isinstance(value, tuple):
        return [_filled(each, kept) for each in value]
    return value(kept) if callable(value) and not inspect.isclass(value) else value


async def _finished(result: Any, method: str) -> Any:
    """Await, enter or iterate the result of a method, as its caller would."""
    if inspect.isawaitable(result):
        return await result
    if isinstance(result, contextlib.AbstractAsyncContextManager):
        async with result as entered:
            return await _finished(entered, method) if entered is not result else None
    if isinstance(result, contextlib.AbstractContextManager):
        with result as entered:
            return await _finished(entered, method)
    await _iterate(result, only_first=any(word in method for word in _ENDLESS))
    return result


async def _iterate(result: Any, *, only_first: bool) -> None:
    """Take the items of a result that is a stream or a generator."""
    if isinstance(result, AsyncIterable):
        async for _ in result:
            if only_first and isinstance(result, AsyncGenerator):
                await result.aclose()
    elif isinstance(result, Generator):
        for _ in result:
            if only_first:
                result.close()


async def _register_called(site: Site, kept: dict[str, Any]) -> None:
    host, _, port = site.agent.rpartition(":")
    body = {"Name": _CALLED, "Address": host, "Port": int(port)}
    await site.send(Request("PUT /v1/agent/service/register", body, agent=True), kept)


def _mesh_arguments(name: str) -> tuple[str, ...]:
    return ("GET", _URL) if name in {"request", "stream"} else (_URL,)


async def _call_async(name: str, site: Site, _kept: dict[str, Any]) -> None:
    """Make the first call of a new `MeshClient`. Later calls do not depend on the registry."""
    try:
        async with mesh.MeshClient("web", agent=site.agent, token=site.token) as client:
            await _finished(getattr(client, name)(*_mesh_arguments(name)), name)
    except RaftregError as error:
        raise BenchFailure(error.message) from error


async def _call_blocking(name: str, site: Site, _kept: dict[str, Any]) -> None:
    """Do as `_call_async` with a blocking client, or with a library that uses one."""
    try:
        with sync_mesh.MeshClient("web", agent=site.agent, token=site.token) as client:
            match name:
                case "httpx":
                    with httpx.Client(transport=MeshTransport(client)) as blocking:
                        blocking.get(_URL)  # noqa: ASYNC212  # nothing else runs meanwhile
                case "async httpx":
                    async with httpx.AsyncClient(transport=MeshTransport(client)) as other:
                        await other.get(_URL)
                case "requests":
                    with requests.Session() as session:
                        session.mount("http://", MeshAdapter(client))
                        session.get(_URL)
                case _:
                    await _finished(getattr(client, name)(*_mesh_arguments(name)), name)
    except (RaftregError, httpx.HTTPError, OSError) as error:
        raise BenchFailure(str(error)) from error
