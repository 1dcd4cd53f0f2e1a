"""Runs the programs of a mesh in this process."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random

from jepsen_like.mesh import layout
from jepsen_like.mesh.guest import serving
from jepsen_like.mesh.instance import Instance
from raftreg.dataplane.sidecar.app import Sidecar
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.runtime.clock import SystemClock


@asynccontextmanager
async def programs(directory: Path, addresses: Mapping[str, str]) -> AsyncIterator[None]:
    """Run all programs of the mesh while the block runs.

    Args:
        directory: Folder for the journals.
        addresses: IP addresses by name of the agent.
    """
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as parts:
        for program in layout.programs(list(addresses)):
            address = addresses[program.host]
            agent = f"{address}:{layout.AGENT_PORT}"
            if program.what == layout.API:
                instance = Instance(program.name, program.version, directory / program.name)
                server = await instance.serve(address, program.port)
                parts.callback(server.close)
            elif program.what == layout.GUEST:
                await parts.enter_async_context(serving(layout.GUEST, agent, address, program.port))
            else:
                sidecar = _sidecar(program, address, agent)
                tasks.create_task(sidecar.run(lambda: None))
                parts.callback(sidecar.stop)
        yield


def _sidecar(program: layout.Program, address: str, agent: str) -> Sidecar:
    """Return a sidecar with the settings of `layout.command`."""
    called = layout.UPSTREAM_PORTS if program.what == layout.SHOP else {}
    settings = SidecarSettings(
        service=layout.SHOP if called else layout.API,
        http_addr=agent,
        client=address,
        admin_port=program.port,
        proxy_port=-1,
        drain_s=0.01,
        upstreams=tuple(f"{name}:{port}" for name, port in called.items()),
    )
    return Sidecar(settings, SystemClock(), Random(program.name))
