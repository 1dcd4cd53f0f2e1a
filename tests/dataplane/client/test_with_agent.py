"""A program beside a real agent: what changes in the registry changes the next calls."""

from contextlib import AsyncExitStack
from typing import Any

from raftreg.core.commands import ConfigSet, Register
from raftreg.dataplane.client import MeshClient, MeshRefused, Reason, Response
from raftreg.model import ConfigEntry, Node, ServiceInstance
from tests.agent.servers_rig import Server, servers, settings_for
from tests.agent.servers_rig import running as agent_running
from tests.client.rigs import running, says
from tests.support.waiting import until


def put(registry: Server, name: str, address: str, **meta: str) -> None:
    """Registers an instance on a host of its own."""
    host, _, port = address.partition(":")
    instance = ServiceInstance(node=port, id=name, name=name, port=int(port), meta=meta)
    registry.history.apply(Register(node=Node(name=port, address=host), service=instance))


def configure(registry: Server, kind: str, name: str, **body: Any) -> None:
    """Writes a configuration entry."""
    entry = ConfigEntry(kind=kind, name=name, body=body)
    assert registry.history.apply(ConfigSet(entry=entry)) is True


async def test_calls_follow_the_registry() -> None:
    """Instances, subsets and splits are found; without its agent the program goes on."""
    async with running(says(1)) as old, running(says(2)) as new, servers() as (registry,):
        put(registry, "api", old.address, version="1")
        agents = AsyncExitStack()
        agent = await agents.enter_async_context(agent_running(settings_for(registry)))
        async with agents, MeshClient("web", agent=agent.http_address) as mesh:
            assert await (await mesh.get("http://api/")).json() == 1

            put(registry, "api", new.address, version="2")
            configure(registry, "service-defaults", "api", Protocol="http")
            subsets = {f"v{n}": {"Filter": f"Service.Meta.version == {n}"} for n in (1, 2)}
            configure(registry, "service-resolver", "api", Subsets=subsets, DefaultSubset="v2")

            async def moved() -> Response | None:
                answer = await mesh.get("http://api/")
                return answer if await answer.json() == 2 else None

            answer = await until("calls to go to the other version", moved, poll_s=0.005)
            assert answer.instance.endswith("/api")
            assert await (await mesh.get("http://v1.api/")).json() == 1
            await agents.aclose()
            assert await (await mesh.get("http://v1.api/")).json() == 1
            assert await moved()


async def test_intentions_hold_for_an_instance_without_a_sidecar() -> None:
    """The client applies them itself."""
    async with running(says(1)) as program, servers() as (registry,):
        put(registry, "api", program.address)
        configure(
            registry, "service-intentions", "api", Sources=[{"Name": "web", "Action": "deny"}]
        )
        async with (
            agent_running(settings_for(registry)) as agent,
            MeshClient("web", agent=agent.http_address) as mesh,
        ):

            async def passes() -> bool:
                try:
                    return await (await mesh.get("http://api/")).json() == 1
                except MeshRefused as error:
                    if error.reason is not Reason.DENIED:
                        raise
                    return False

            assert not await passes()
            allow = {"Name": "web", "Action": "allow"}
            configure(registry, "service-intentions", "api", Sources=[allow])
            await until("the allowed call passes", passes, poll_s=0.005)
