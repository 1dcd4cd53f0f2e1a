"""A remote read needs no more than the same local read, and has the same rights and age.

The requests come from the tables of routes, so a new route is covered. Both datacenters have the
same rows, and east grants everything.
"""

import asyncio
import re
from typing import NamedTuple

import pytest

from raftreg.core.access.rights import EVERYTHING
from raftreg.core.datacenters.rights import packed
from raftreg.server.datacenters.protocol import RULES_HEADER
from tests.server.access_rig import MANAGEMENT, by, token
from tests.server.datacenters.leaderless import lose_leader
from tests.support.waiting import eventually

#: Groups of routes that other datacenters can't call at all.
CLOSED = re.compile(
    r"/v1/(acl|operator|connect|snapshot|datacenters?|discovery-chain|mesh|chaos|problems|drain"
    r"|history/(status|undo)|internal/(?!ui/))"
)
#: Routes that stream, or that describe the process in a large response.
SKIPPED = re.compile(r"/v1/(agent/(monitor|metrics)|openapi|internal/(view|datacenter/))")
MODES = ("", "stale", "cached", "consistent", "stale&index=1&wait=1ms", "cached&index=1&wait=1ms")
#: Options and callers, by the rights of their tokens.
CASES = (
    *((mode, "some") for mode in MODES),
    *((mode, caller) for mode in ("", "stale") for caller in ("all", "none", "bad")),
)
AGE_HEADERS = {"X-Consul-LastContact", "X-Consul-KnownLeader", "X-Cache", "Age"}
NAMES = ("shown", "hidden")
RULES = "\n".join(
    f'{resource} "shown" {{ policy = "read" }}'
    for resource in ("service", "node", "key", "session", "query", "event")
)


class Seen(NamedTuple):
    """A response, with the `NAMES` in its body."""

    status: int
    names: set[str]
    headers: dict[str, str]
    text: str


def paths_of(*applications):
    """Return a path for each read of these applications."""
    routes = (route for each in applications for route in each.router.routes())
    patterns = {route.resource.canonical for route in routes if route.method == "GET"}
    return sorted(
        re.sub(r"{\w+}", "shown", pattern.replace("{kind}", "service-defaults")).replace(
            "state/shown", "state/any"
        )
        for pattern in patterns
        if pattern.startswith("/v1/") and not SKIPPED.match(pattern) and not CLOSED.match(pattern)
    )


async def fill(site):
    for name in NAMES:
        await site.add(name, name, Check={"Name": name, "ServiceID": name, "Status": "passing"})
        await site.admin("PUT", f"/v1/kv/{name}")
        await site.admin("PUT", "/v1/session/create", {"Node": name, "Checks": []})
        await site.admin("POST", "/v1/query", {"Name": name, "Service": {"Service": name}})
        await site.admin("PUT", "/v1/config", {"Kind": "service-defaults", "Name": name})


@pytest.fixture
async def twins(pair, host):
    west, east = pair
    await east.admin("PUT", "/v1/datacenter/west", {"Policies": ["global-management"]})
    await fill(west)
    await fill(east)
    await token(west, RULES)
    await eventually(lambda: west.of(east).confirm(1))
    await eventually(lambda: host.app.view.catalog.index >= west.machine.state.index)
    return pair


async def read(west, url, secret):
    async with west.http.get(url, **by(secret)) as response:
        text = (await response.read()).decode("latin-1")
        names = {name for name in NAMES if f'"{name}"' in text and response.status == 200}
        return Seen(response.status, names, dict(response.headers), text[:200])


@pytest.mark.parametrize("has_leader", [True, False])
@pytest.mark.parametrize("at_agent", [False, True])
async def test_a_remote_read_is_like_the_local_one(twins, host, monkeypatch, at_agent, has_leader):
    west, _ = twins
    base = f"http://{host.app.http_address}" if at_agent else west.url
    secrets = {"all": MANAGEMENT, "some": await token(west, RULES), "none": "", "bad": "unknown"}
    paths = paths_of(west.server.application(), host.app.application)
    await eventually(lambda: host.app.view.catalog.index >= west.machine.state.index)
    if not has_leader:
        lose_leader(west, monkeypatch)
        await eventually(lambda: not host.app.view.is_current)
    faults, compared, turns = [], set(), asyncio.Semaphore(16)

    async def compare(path, mode, caller):
        target, secret = f"{path}?kind=&{mode}", secrets[caller]  # the topology needs a kind
        async with turns:
            # The server fails at once, while an agent would wait for a leader.
            for each in (base,) if has_leader else dict.fromkeys((west.url, base)):
                local = await read(west, each + target, secret)
                if not has_leader and (local.status >= 500 or "/agent/connect/ca/" in path):
                    return
            remote = await read(west, f"{base}{target}&dc=east", secret)
        compared.add(path)
        lacks = AGE_HEADERS & local.headers.keys() - remote.headers.keys()
        if (local.status, local.names) != (remote.status, remote.names) or lacks:
            faults.append(
                f"{path}?{mode} by {caller}: {local[:2]} {remote[:2]} {lacks} {remote.text}"
            )

    await asyncio.gather(*(compare(path, *case) for path in paths for case in CASES))
    assert not faults, "\n".join(sorted(faults))
    assert {"/v1/kv/shown", "/v1/health/service/shown", "/v1/status/peers"} <= compared


async def test_no_read_hides_the_age_of_a_copy(twins):
    west, east = twins
    await east.add("far", "far", Address="10.7.7.7")
    query = {"Name": "shown", "Service": {"Service": "far", "Failover": {"NearestN": 1}}}
    (stored, _) = sorted(west.machine.state.queries.rows.values(), key=lambda q: q.name != "shown")
    await west.admin("PUT", f"/v1/query/{stored.id}", query)
    await eventually(lambda: west.of(east).confirm(1))
    west.lose(east)
    await eventually(lambda: west.of(east).is_silent)
    paths = [each for each in paths_of(west.server.application()) if "/datacenters" not in each]
    answered = set()
    for target in ("/v1/query/shown/execute?", *(f"{path}?dc=east&" for path in paths)):
        for mode in (*MODES, "cached&max_age=5s"):
            seen = await read(west, west.url + target + mode, MANAGEMENT)
            if seen.status != 500:
                assert mode not in ("consistent", "cached&max_age=5s"), target
                assert int(seen.headers["X-Consul-LastContact"]) >= 20_000, target + mode
                assert seen.headers["X-Consul-Effective-Consistency"] == "stale", target + mode
                assert "cached" not in mode or int(seen.headers["Age"]) >= 20, target + mode
                answered.add(target)
    assert {"/v1/query/shown/execute?", "/v1/health/service/shown?dc=east&"} <= answered


async def test_no_read_has_the_headers_of_a_remote_check(twins):
    west, east = twins
    definition = {"HTTP": "http://db/", "Interval": "9h", "Header": {"Authorization": ["s3cret"]}}
    check = {"Name": "http", "ServiceID": "shown", "Status": "passing", "Definition": definition}
    await east.add("shown", "shown", Check=check)
    get = [{"Check": {"Verb": "get", "Check": {"Node": "shown", "CheckID": "http"}}}]
    # A server of west may also ask east for the routes that its copy answers.
    guest = {
        "X-Consul-Token": west.of(east).row.secret.value,
        RULES_HEADER: packed(EVERYTHING, only_lookups=False),
    }
    requests = [("GET", path, None) for path in paths_of(west.server.application())]
    with_check = set()
    for method, path, body in (*requests, ("PUT", "/v1/txn", get)):
        await east.ask(method, path, json=body, **by(MANAGEMENT))  # fills the cache of responses
        for _, found, _ in (
            await west.ask(method, f"{path}?dc=east", json=body, **by(MANAGEMENT)),
            await east.ask(method, f"{path}?dc=east&from-dc=west", json=body, headers=guest),
        ):
            assert "s3cret" not in str(found), path
            with_check |= {path} if "http://db/" in str(found) else set()
    assert {"/v1/txn", "/v1/internal/ui/nodes", "/v1/query/shown/execute"} <= with_check
    assert "s3cret" in str(await east.admin("GET", "/v1/health/service/shown"))
    events = {**guest, "Accept": "text/event-stream"}
    url = f"{east.url}/v1/health/service/shown?dc=east&from-dc=west"
    async with east.http.get(url, headers=events) as response:
        data = await response.content.readuntil(b"http://db/")
        assert b"s3cret" not in data + await response.content.readuntil(b"\n\n")
