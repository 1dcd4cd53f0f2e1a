"""What lookups leave out gets no call: every consumer against every way of being withdrawn.

`pytest -rP` shows the table.
"""

import asyncio
from contextlib import AsyncExitStack, suppress
from functools import partial
from random import Random

import aiohttp
import httpx
import pytest
import requests
from msgspec.structs import replace

from raftreg.client import RegistryClient
from raftreg.dataplane.client import MeshClient, MeshRefused, sync
from raftreg.service.httpx import MeshTransport
from raftreg.service.requests import MeshAdapter
from raftreg_cli.kubernetes.import_plan import answer_of, plan
from tests.agent.registry import agent_of
from tests.agent.servers_rig import running
from tests.cli.kubernetes.objects import cluster, service
from tests.envoy.environment import Environment, Instance
from tests.support.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="session")

CALLS = 30
#: Requests to the agent of the instances; {} is the id of each. None stops the agent.
WAYS = {
    "maintenance": ("service/maintenance/{}?enable=true", None),
    "host-maintenance": ("maintenance?enable=true", None),
    "failed-check": ("check/fail/service:{}", None),
    "failed-host-check": ("check/register", {"Name": "disk", "TTL": "1h"}),
    "deregistered": ("service/deregister/{}", None),
    "expired-lease": None,
}
CHECK = {"TTL": "1h", "Status": "passing"}
REFUSED = (MeshRefused, aiohttp.ClientError, httpx.TransportError, requests.ConnectionError)


async def consumers(shared, api, parts):
    """Return functions that make one call, by consumer. `{api}-tcp` has the same instances."""
    env, url, rng = shared["own"].environment, f"http://{api}/", Random(1)
    agent = env.agent.http_address
    registry = await parts.enter_async_context(RegistryClient(agent))
    mesh = await parts.enter_async_context(MeshClient("web", agent=agent))
    blocking = sync.MeshClient("web", agent=agent)
    parts.push_async_callback(asyncio.to_thread, blocking.close)
    session = parts.enter_context(requests.Session())
    session.mount("http://", MeshAdapter(blocking))
    by_httpx = await parts.enter_async_context(httpx.AsyncClient(transport=MeshTransport(blocking)))

    async def post(port):
        async with env.http.post(f"http://127.0.0.1:{port}/", headers={"Connection": "close"}):
            pass

    async def by_slices(condition):
        """kube-proxy reads `ready`, and Traefik `serving`. Kubernetes takes no loopback address."""
        found = await registry.health.service(api)
        moved = [replace(each, service=replace(each.service, address="10.0.0.1")) for each in found]
        importing = cluster(service({"raftreg/import": api}, ports=[{"port": 80}]))
        if ports := [
            each.ports[0].port
            for _, each in plan(importing, {api: answer_of(moved, "k8s")}).writes
            if getattr(each.endpoints[0].conditions, condition) is not False
        ]:
            await post(rng.choice(ports))

    return {
        **{
            kind + suffix: partial(post, await sidecar.reach(api + suffix))
            for kind, sidecar in shared.items()
            for suffix in ("", "-tcp")
        },
        "MeshClient": partial(mesh.post, url),
        "requests": partial(asyncio.to_thread, session.post, url),
        "httpx": partial(by_httpx.post, url),
        **{f"kubernetes-{each}": partial(by_slices, each) for each in ("ready", "serving")},
    }


async def arrivals(call, instances, calls=1):
    """Make calls, and return how many of them reach these instances."""
    for each in instances:
        each.asked.clear()
    for _ in range(calls):
        with suppress(*REFUSED):
            await call()
    return sum(len(each.asked) for each in instances)


async def withdraw(host, ids, path, body):
    for id_ in ids:
        await host.ask("PUT", f"/v1/agent/{path.format(id_)}", body)


async def misses(call, instances):
    return not await arrivals(call, instances)


@pytest.mark.parametrize("way", WAYS)
async def test_no_call(shared, api, way):
    env, names = shared["own"].environment, (api, f"{api}-tcp")
    await env.configure("service-defaults", api, Protocol="http")
    *out, last = [await env.serving(Instance(f"n{number}")) for number in range(4)]
    async with AsyncExitStack() as parts, AsyncExitStack() as life:
        lease = {} if WAYS[way] else {"lease_ttl_s": 3.0}
        agent = await life.enter_async_context(running(agent_of(env.registry, node=way, **lease)))
        host = Environment(env.registry, agent, env.http, parts)
        ids = {name + each.name: (name, each) for name in names for each in out}
        for id_, (name, each) in ids.items():
            await host.register(name, each, ID=id_, Check=CHECK)
        callers = await consumers(shared, api, parts)
        for call in callers.values():
            await eventually(partial(arrivals, call, out))
        await (withdraw(host, ids, *WAYS[way]) if WAYS[way] else life.aclose())

        async def is_left_out(name):
            return not await env.ask("GET", f"/v1/health/service/{name}?passing")

        for name in names:
            await eventually(partial(is_left_out, name))
            await env.register(name, last, ID=name)
        row = {}
        for name, call in callers.items():  # a consumer that knows `last` knows the earlier change
            await eventually(partial(arrivals, call, [last]))
            row[name] = await arrivals(call, out, CALLS)
            assert len(last.asked) > CALLS, name
        for name in names:
            await env.ask("PUT", f"/v1/agent/service/deregister/{name}")
        for name, call in callers.items():
            await eventually(partial(misses, call, [last]))
            row[name] += await arrivals(call, out, CALLS)
    print(way, row)  # noqa: T201 - pytest captures it
    assert row == dict.fromkeys(callers, 0)


async def test_a_written_threshold_calls_failing_instances_only(caller, env, api):
    block = {"Balance": {"PanicThreshold": 0.5}}
    await env.configure("service-defaults", api, Protocol="http", Raftreg=block)
    resting = await env.instance(api, f"{api}-resting")
    await env.ask("PUT", f"/v1/agent/service/maintenance/{resting.name}?enable=true")
    failing = await env.instance(api, Check={"TTL": "1h"})
    call = partial(caller.call, api)
    await eventually(partial(arrivals, call, [failing]))
    assert await arrivals(call, [failing], CALLS) == CALLS


async def test_a_warning_with_weight_0_gets_no_call(caller, env, api):
    await env.configure("service-defaults", api, Protocol="http")
    weights, check = {"Passing": 1, "Warning": 0}, {**CHECK, "Status": "warning"}
    await env.instance(api, f"{api}-warns", Weights=weights, Check=check)
    well, call = await env.instance(api), partial(caller.call, api)
    await eventually(partial(arrivals, call, [well]))
    assert await arrivals(call, [well], CALLS) == CALLS


async def test_tcp_has_the_idle_timeout(caller, env, api):
    await env.configure("service-defaults", api, Raftreg={"Timeouts": {"Idle": "2s"}})
    instance = await env.instance(api)
    await eventually(partial(arrivals, partial(caller.call, api), [instance]))
    reader, writer = await asyncio.open_connection("127.0.0.1", await caller.reach(api))
    await eventually(lambda: reader.at_eof() or reader.exception())
    writer.close()
