"""Equal watches of keys at an agent share one query, with and without the fast path."""

import asyncio
from contextlib import aclosing, asynccontextmanager

import pytest

from raftreg.client import RegistryClient
from raftreg.config import AccessSettings, HttpLimits
from raftreg.config.acl import AclTokens
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import MANAGEMENT, token, turn_on
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.usefixtures("virtual_time"),
    pytest.mark.parametrize("fast_path", [True, False]),
]


class _Rig:
    """An agent whose queries return only while `arrives` is set."""

    def __init__(self, found, app, admin, session, tasks):
        self._tasks = tasks
        self.found, self.app, self.admin, self._session = found, app, admin, session
        self.index = self.queries = 0
        self.arrives = asyncio.Event()
        self.arrives.set()
        self._send, app.forwarder.watch = app.forwarder.watch, self._delayed

    async def _delayed(self, *query):
        self.queries += 1
        response = await self._send(*query)
        await self.arrives.wait()
        return response

    async def put(self, key, value=b"new"):
        return (await self.admin.request("PUT", f"/v1/kv/{key}", data=value)).index

    async def get(self, target, secret=MANAGEMENT):
        url = f"http://{self.app.http_address}/v1/kv/{target}"
        async with self._session.get(url, headers={"X-Consul-Token": secret}) as answer:
            return answer.status, await answer.read(), int(answer.headers.get("X-Consul-Index", 0))

    async def watch(self, target, secret=MANAGEMENT):
        task = self._tasks.create_task(self.get(f"{target}&index={self.index}", secret))
        await asyncio.sleep(0.1)
        return task


@asynccontextmanager
async def rigged(session, fast_path):
    async with registry(acl=AccessSettings(enabled=True, enforce=False), renew_s=10) as found:
        await turn_on(found)
        acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
        settings = agent_of(found, acl=acl, http=HttpLimits(fast_path=fast_path), renew_s=10)
        async with (
            running(settings) as app,
            RegistryClient([found.address], token=MANAGEMENT) as admin,
            asyncio.TaskGroup() as tasks,
        ):
            await app.view.ready.wait()
            rig = _Rig(found, app, admin, session, tasks)
            rig.reader = await token(found, 'key "a/k" { policy = "read" }')
            await rig.put("a/secret")
            rig.index = await rig.put("a/k", b"old")
            yield rig


async def test_watches_share_a_query_if_only_their_waits_differ(session, fast_path):
    targets = ["a/k?consistent", "a/k?raw", "a/k?stale", "a?recurse", "a/?keys&separator=%2F"]
    async with rigged(session, fast_path) as rig:
        asked = [(target, secret) for target in targets for secret in (MANAGEMENT, rig.reader)]
        tasks = [await rig.watch(f"{t}&wait={n}m", secret) for n in "21" for t, secret in asked]
        await rig.put("a/k", b"compressed" * 500)
        results = await asyncio.gather(*tasks)
        assert results == [await rig.get(*each) for each in asked] * 2
        assert [b"secret" in body for _, body, _ in results[-2:]] == [True, False]
        assert (rig.queries, rig.app.forwarder.watches) == (len(asked), 0)


async def test_each_watch_has_its_own_wait(session, fast_path):
    async with rigged(session, fast_path) as rig:
        first, short, long = [await rig.watch(f"a/k?raw&wait={n}s") for n in (2, 1, 60)]
        assert await short == (200, b"old", rig.index)
        assert not first.done()
        assert await first == (200, b"old", rig.index)
        await eventually(lambda: rig.queries == 2)
        index = await rig.put("a/k")
        assert await long == (200, b"new", index)


async def test_a_late_watch_sees_each_write_before_it(session, fast_path):
    async with rigged(session, fast_path) as rig:
        first = await rig.watch("a/k?raw")
        rig.arrives.clear()
        await rig.put("a/k", b"between")
        await eventually(lambda: not rig.app.forwarder.watches)
        index = await rig.put("a/k")
        late, short = await rig.watch("a/k?raw"), await rig.watch("a/k?raw&wait=1ms")
        assert await short == (200, b"new", index)
        rig.arrives.set()
        assert (await first)[1] == b"between"
        assert await late == (200, b"new", index)


@pytest.mark.parametrize("is_answered", [False, True])
async def test_a_revoked_token_gets_nothing(session, fast_path, is_answered):
    async with rigged(session, fast_path) as rig:
        first = await rig.watch("a/k?raw", rig.reader)
        rig.arrives.clear()
        if is_answered:
            await rig.put("a/k")
        own = {"X-Consul-Token": rig.reader}
        row = (await rig.admin.request("GET", "/v1/acl/token/self", headers=own)).json()
        await rig.admin.request("DELETE", f"/v1/acl/token/{row['AccessorID']}")
        late = await rig.watch("a/k?raw", rig.reader)
        rig.arrives.set()
        assert ((await first)[0], (await late)[0]) == (200 if is_answered else 403, 403)


async def test_the_loss_of_a_policy_raises_the_index_for_all(session, fast_path):
    async with rigged(session, fast_path) as rig:
        tasks = [await rig.watch("a?recurse", rig.reader) for _ in range(2)]
        policy = (await rig.admin.request("GET", "/v1/acl/policy/name/test")).json()
        await rig.admin.request("DELETE", f"/v1/acl/policy/{policy['ID']}")
        for status, _, index in await asyncio.gather(*tasks):
            assert (status, index > rig.index) == (404, True)


async def test_an_index_of_another_cluster_is_answered_at_once(session, fast_path):
    async with rigged(session, fast_path) as rig:
        index, rig.index = rig.index, 10**9
        rig.arrives.clear()
        tasks = [await rig.watch("a/k?raw") for _ in range(2)]
        rig.arrives.set()
        assert await asyncio.gather(*tasks) == [(200, b"old", index)] * 2


async def test_the_query_ends_with_its_last_client(session, fast_path):
    async with rigged(session, fast_path) as rig:
        for task in [await rig.watch("a/k?raw") for _ in range(2)]:
            assert rig.app.forwarder.watches == 1
            task.cancel()
            await asyncio.sleep(0.1)
        assert rig.app.forwarder.watches == 0
        tasks = [await rig.watch("a/k?raw") for _ in range(2)]
        rig.app.forwarder.end_watches()
        assert all(b"stopping" in body for _, body, _ in await asyncio.gather(*tasks))


async def test_one_token_can_not_take_the_watches_of_all_others(session, fast_path):
    async with rigged(session, fast_path) as rig:
        rig.app.forwarder._watches_max = 64
        leaked = [await rig.watch(f"leak/{n}?wait=20s") for n in range(65)]
        assert (await leaked[-1])[0] == 429
        other = await rig.watch("a/k?raw", rig.reader)
        await rig.put("a/k")
        assert (await other)[:2] == (200, b"new")


async def test_a_client_whose_watch_is_refused_still_sees_changes(session, fast_path):
    async with (
        rigged(session, fast_path) as rig,
        RegistryClient([rig.app.http_address], token=MANAGEMENT) as client,
        aclosing(client.kv.watch("a/k", patience_s=0)) as changes,
        asyncio.timeout(20),
    ):
        rig.app.forwarder._watches_max = 0
        await anext(changes)
        await rig.put("a/k")
        assert (await anext(changes)).value.value == b"new"
