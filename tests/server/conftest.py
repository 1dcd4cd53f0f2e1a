"""A whole server over a replica without a disk, on a real socket."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import aiohttp
import pytest

from raftreg.config import HttpLimits, ServerSettings
from raftreg.raft.api import Role, Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import Clock, ManualClock, SystemClock
from raftreg.server.app import RegistryServer
from raftreg.server.context import Process
from raftreg.server.machine import RegistryMachine
from tests.support.waiting import eventually

JsonBody = Any


@dataclass
class Running:
    """A running server and a client session to it."""

    server: RegistryServer
    replica: InMemoryReplica
    machine: RegistryMachine
    clock: Clock
    http: aiohttp.ClientSession

    @property
    def url(self) -> str:
        """Base of all addresses."""
        return f"http://127.0.0.1:{self.server.port}"

    async def ask(
        self, method: str, path: str, **options: Any
    ) -> tuple[int, JsonBody, aiohttp.ClientResponse]:
        """Send a request; return status, body (parsed if it is JSON) and response."""
        async with self.http.request(method, self.url + path, **options) as answer:
            if answer.content_type == "application/json":
                return answer.status, await answer.json(), answer
            return answer.status, await answer.text(), answer

    async def json(self, method: str, path: str, **options: Any) -> JsonBody:
        """A request that must succeed."""
        status, body, _ = await self.ask(method, path, **options)
        assert status == 200, body
        return body

    async def index(self, path: str) -> int:
        """X-Consul-Index of a read."""
        _, _, answer = await self.ask("GET", path)
        return int(answer.headers["X-Consul-Index"])

    def advance(self, seconds: float) -> None:
        """Move the manual clock. A long step looks like a stall: expiries are late then."""
        assert isinstance(self.clock, ManualClock)
        self.clock.advance(seconds)
        for part in self.server.expiry:
            part.timer.wake()

    @property
    def term(self) -> int | None:
        """The term in which the server leads; None if it does not."""
        return self.server.context.leadership.term

    def become(self, *roles: Role) -> None:
        """Report each of these roles to the server, in the only term of its replica."""
        for role in roles:
            for changed in self.replica._role_changed:
                changed(role, self.replica.TERM)

    async def keep_up(self) -> None:
        """Run the leader's upkeep once."""
        await self.server.context.upkeep.run_steps(self.replica.TERM)

    async def advance_until(self, condition: Callable[[], object]) -> None:
        """Move the manual clock in small steps until the condition holds."""
        while not condition():
            self.advance(0.1)
            await asyncio.sleep(0.001)

    async def waiting(self, count: int) -> None:
        """Returns when so many blocking queries wait."""
        await eventually(lambda: self.server.context.reads.hub.count >= count)

    async def register(self, name: str, service: str = "", **fields: Any) -> None:
        """Registers a node (with an instance) through the catalog."""
        body: dict[str, Any] = {"Node": name, "Address": "10.0.0.1", **fields}
        if service:
            body["Service"] = {"Service": service, "Port": 80, **fields.get("Service", {})}
        assert await self.json("PUT", "/v1/catalog/register", json=body) is True


@asynccontextmanager
async def running(
    clock: Clock,
    history_dir: Path | None = None,
    *,
    copies_dir: Path | None = None,
    undo_dir: Path | None = None,
    seed: int = 7,
    server_id: str = "6a3f",
    **given: Any,
) -> AsyncIterator[Running]:
    """Starts a server with these settings, its own and those of HTTP, and ends it.

    On the system's clock leases last an hour: nobody renews those of the hosts that tests make up.
    """
    if isinstance(clock, SystemClock):
        given.setdefault("lease_ttl_s", 3600)
    own = {name: given.pop(name) for name in ServerSettings.__struct_fields__ if name in given}
    settings = ServerSettings(
        node="s1",
        http=HttpLimits(**given),
        reap_after_s=72 * 3600,
        **{"data_dir": "unused", "http_port": 0, **own},
    )
    machine = RegistryMachine()
    replica = InMemoryReplica(
        Server(id=server_id, name="s1", address="127.0.0.1:8300"), machine, clock
    )
    server = RegistryServer(
        settings,
        replica,
        machine,
        clock,
        Random(seed),
        Process(history_dir=history_dir, copies_dir=copies_dir, undo_dir=undo_dir),
    )
    async with asyncio.TaskGroup() as tasks:
        await server.start(tasks)
        server.context.overload.stop()  # a busy machine must not change the responses
        await replica.start()
        connector = aiohttp.TCPConnector(limit=0)
        async with aiohttp.ClientSession(connector=connector) as http:
            yield Running(server, replica, machine, clock, http)
        await server.stop()
        await replica.stop()


@pytest.fixture
def fast_path() -> bool:
    """Turn the fast path on. A module whose tests hold without it too overrides this."""
    return True


@pytest.fixture
async def api(fast_path: bool) -> AsyncIterator[Running]:
    """A server on the system's clock."""
    async with running(SystemClock(), fast_path=fast_path) as server:
        yield server


@pytest.fixture
async def timed(fast_path: bool) -> AsyncIterator[Running]:
    """A server whose clock is moved by hand."""
    async with running(ManualClock(), fast_path=fast_path) as server:
        yield server
