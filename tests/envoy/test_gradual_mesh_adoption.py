"""A service is taken into the mesh instance by instance, and out of it again; no call is lost."""

import asyncio
from random import Random

import pytest

from raftreg.dataplane.sidecar import app as dataplane
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.runtime.clock import SystemClock
from tests.envoy.environment import Environment, Sidecar
from tests.envoy.test_between_sidecars import intend
from tests.support.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_instances_with_a_sidecar_and_without(
    caller: Sidecar, callee: Sidecar, env: Environment
) -> None:
    """The intentions hold for both; none is called in the clear where that is forbidden."""
    service = callee.service
    plain = await env.instance(service, f"{service}-plain")
    no_admin = [{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}]

    async def answers(path: str) -> set[tuple[int, bool]]:
        found = [await caller.call(service, path) for _ in range(10)]
        return {(each.status, each.by == plain.name) for each in found}

    async def gets(path: str, *wanted: tuple[int, bool]) -> bool:
        return await answers(path) == set(wanted)

    try:
        await env.configure("service-defaults", service, Protocol="http")
        await intend(env, callee, {"Name": caller.service, "Action": "deny"})
        await eventually(lambda: gets("/", (403, False)))
        await intend(env, callee, {"Name": caller.service, "Permissions": no_admin})
        await eventually(lambda: gets("/", (200, False), (200, True)))
        assert await answers("/admin") == {(403, False)}
        await env.configure("service-defaults", service, Protocol="http", MutualTLSMode="strict")
        await eventually(lambda: gets("/", (200, False)))
    finally:
        await env.ask("PUT", f"/v1/agent/service/deregister/{plain.name}")
        await env.configure("service-defaults", service, Protocol="http")
        await intend(env, callee, {"Name": "*", "Action": "allow"})


async def test_a_sidecar_comes_and_goes(
    caller: Sidecar, env: Environment, api: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Beside the only instance, under calls that nobody may repeat."""
    # The agent shares this process: after a stall of a second, the caller would not know yet.
    monkeypatch.setattr(dataplane, "NOTICE_S", 4.0)
    await env.configure("service-defaults", api, Protocol="http")
    behind = await env.instance(api)
    await caller.call(api)

    async def through_it() -> bool:
        return "x-raftreg-source" in behind.asked[-1].headers

    async def past_it() -> bool:
        return not await through_it()

    settings = SidecarSettings(service=api, http_addr=env.agent.http_address, proxy_port=-1)
    sidecar = dataplane.Sidecar(settings, SystemClock(), Random(1))
    async with caller.calling(api) as statuses, asyncio.TaskGroup() as tasks:
        tasks.create_task(sidecar.run(lambda: None))
        await eventually(through_it)
        sidecar.stop()
        await eventually(past_it)
    assert set(statuses) == {200}
