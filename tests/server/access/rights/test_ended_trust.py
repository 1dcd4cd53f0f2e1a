"""A request that is open when its token ends, or loses its rights, gets and changes nothing."""

import asyncio

import msgspec
import pytest
from msgspec.structs import replace

from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.access.records import MANAGEMENT_ID
from raftreg.http.access.authorizer import Authorizer
from raftreg.http.access.permissions import PUBLIC
from raftreg.http.operation import needs_of
from raftreg.http.reads.watch import WatchHub
from raftreg.http.reply import AGENT_HEADER
from tests.server.access.rights.oracle import tables
from tests.server.access.rights.requests import draw_for, requests
from tests.server.access.rights.world import Request, Rules, uuid_of, world
from tests.server.access_rig import put_token
from tests.support.waiting import LIMIT_S, eventually

SECRET = uuid_of("ending")


async def delete(made, accessor):
    await made.registry.server.write(AclTokenDelete(accessors=(accessor,)))


async def narrow(made, _):
    await put_token(made.registry, SECRET, [])


def some_requests(made, method_is_get):
    """Yield one request for each route that needs a token, at the server and at the agent."""
    routes, seen = made.routes(), set()
    for seed in range(4):
        for request in requests(draw_for(seed, Rules({}), made), routes):
            is_wanted = request.route.startswith("GET ") is method_is_get
            is_new = (key := (request.route, request.to_agent)) not in seen
            if is_wanted and is_new and needs_of(routes[request.route]) is not PUBLIC:
                seen.add(key)
                yield request


def send(made, request, query="", **options):
    address = made.agent.http_address if request.to_agent else made.registry.address
    headers = {"X-Consul-Token": SECRET} | ({AGENT_HEADER: request.node} if request.node else {})
    path = request.path.replace("OWN-SERVER", made.registry.address)
    url = f"http://{address}{path}{'&' if '?' in path else '?'}{query}"
    return made.http.request(request.route.split()[0], url, headers=headers, **options)


@pytest.mark.parametrize("end", [delete, narrow])
async def test_a_body_that_arrives_later_changes_nothing(end, monkeypatch):
    admitted, admit = asyncio.Event(), Authorizer.admit

    async def noting(self, request):
        try:
            await admit(self, request)
        finally:
            if request.headers.get("X-Consul-Token") == SECRET:
                admitted.set()

    async def late(body, accessor):
        yield body[:1]
        await admitted.wait()
        await end(made, accessor)
        await made.settle()
        before.update(tables(made))
        yield body[1:]

    monkeypatch.setattr(Authorizer, "admit", noting)
    async with world(Rules({})) as made:
        wrong = set()
        for request in some_requests(made, False):
            body = "value" if request.route.startswith("PUT /v1/kv/") else request.body
            if body is None or (request.to_agent and "/v1/agent/" not in request.path):
                continue  # an agent forwards a request when it is complete
            accessor = await put_token(made.registry, SECRET, [MANAGEMENT_ID])
            await made.settle()
            admitted.clear()
            before = {}
            async with send(made, request, data=late(msgspec.json.encode(body), accessor)) as got:
                await got.read()
            if before and (tables(made) != before or (end is delete and got.status < 400)):
                wrong.add((request.route, got.status))
        assert not wrong, sorted(wrong)


async def test_each_blocking_query_ends_with_its_token(monkeypatch):
    joined, join = [], WatchHub.join
    monkeypatch.setattr(WatchHub, "join", lambda *given: (joined.append(1), join(*given))[1])

    async def status_of(request, query=""):
        async with send(made, request, query) as got:
            return got.status, got.headers.get("X-Consul-Index")

    async with world(Rules({})) as made:
        wrong, waited = set(), set()
        for request in some_requests(made, True):
            if "/ca/leaf/" in request.route:
                continue  # see the next test
            accessor = await put_token(made.registry, SECRET, [MANAGEMENT_ID])
            await made.settle()
            if (index := (await status_of(request))[1]) is None:
                continue
            async with asyncio.timeout(LIMIT_S), asyncio.TaskGroup() as tasks:
                joined.clear()
                task = tasks.create_task(status_of(request, f"index={index}&wait=5m"))
                await eventually(lambda task=task: task.done() or joined)
                if task.done():
                    continue
                await delete(made, accessor)
            waited.add(request.route)
            if task.result()[0] != 403:
                wrong.add((request.route, request.to_agent))
        assert len(waited) > 40
        assert not wrong, sorted(wrong)


@pytest.mark.parametrize("end", [delete, narrow])
@pytest.mark.parametrize(
    ("path", "part", "method"),
    [
        ("connect/ca/leaf/web", "certificates", "leaf"),
        ("chaos/orders?instance=web", "chaos", "wait"),
    ],
)
async def test_a_long_poll_at_an_agent_is_checked_after_its_wait(
    end, path, part, method, monkeypatch
):
    async def waiting(*given, **options):
        found = await wait(*given, **options)
        await end(made, accessor)
        await made.settle()
        return found

    async with world(Rules({})) as made:
        local = made.agent.local
        accessor = await put_token(made.registry, SECRET, [MANAGEMENT_ID])
        await made.settle()
        wait = getattr(getattr(local, part), method)
        monkeypatch.setattr(getattr(local, part), method, waiting)
        chaos = replace(local.settings.chaos, enabled=True)
        monkeypatch.setattr(local, "settings", replace(local.settings, chaos=chaos))
        async with send(made, Request("GET", f"/v1/agent/{path}", to_agent=True)) as got:
            assert got.status == 403
