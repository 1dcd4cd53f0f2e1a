"""A program with its local agent: where services are, who is called, and what goes on without."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import pytest
from aiohttp import web

from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.client import MeshClient, MeshRefused, NoConfiguration, Reason
from raftreg.errors import ConnectionLost, NotFound
from raftreg.listening import AppRunner
from raftreg.mesh.proxy_config import Endpoint
from tests.client.rigs import hangs
from tests.dataplane.agent_stand import AgentStand, agent_stand, document
from tests.dataplane.authority_stand import AuthorityStand, authority_stand
from tests.dataplane.client.rigs import (
    EAGER,
    NOBODY,
    at_rest,
    client,
    falls_silent,
    running,
    says,
)
from tests.support.waiting import until


def at(address: str, *, secure: bool = False) -> list[Endpoint]:
    """Return a single endpoint at this address."""
    host, _, port = address.partition(":")
    return [Endpoint(key=f"n/{port}", address=host, port=int(port), secure=secure)]


async def test_follows() -> None:
    """A service is asked for when it is first called, and found wherever it goes."""
    async with running(says(1)) as one, running(says(2)) as two, agent_stand() as stand:
        await stand.give(document("r1", {"api": at(one.address)}))
        async with MeshClient("web", agent=stand.address) as mesh:
            assert await (await mesh.get("http://api/")).json() == 1
            with pytest.raises(MeshRefused, match="no healthy instance"):
                await mesh.get("http://other/")
            assert {each.name for each in stand.requests[-1].upstreams} == {"api", "other"}
            assert stand.requests[-1].service == "web"

            await stand.give(document("r2", {"api": at(two.address)}))

            async def moved() -> bool:
                return (await (await mesh.get("http://api/")).json(int)) == 2

            await until("the other instance", moved, poll_s=0.005)
            await stand.stop()
            assert await moved()


async def test_unknown_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """An upstream that the agent refuses is not found."""
    async with agent_stand() as stand:
        stand.unknown.add("never")
        monkeypatch.setenv("RAFTREG_HTTP_ADDR", stand.address)
        async with MeshClient("web") as mesh:
            with pytest.raises(NotFound, match="never"):
                await mesh.get("http://never/")


#: A server that makes its client before it forks its workers.
PREFORK = """
import asyncio, os, sys
from raftreg.dataplane.client import MeshClient
from raftreg.errors import RaftregError

mesh = MeshClient("web", agent=sys.argv[1])
os.fork()

async def work():
    async with mesh:
        try:
            await mesh.get("http://api/")
        except RaftregError:
            pass

asyncio.run(work())
"""


async def test_workers_have_names_of_their_own() -> None:
    """The registry takes two reports under one name for one that came twice."""
    async with agent_stand() as stand:
        await stand.give(document("r1", {"api": []}))
        command = (sys.executable, "-c", PREFORK, stand.address)
        process = await asyncio.create_subprocess_exec(*command)

        async def two() -> bool:
            return len({each.instance for each in stand.requests}) == 2

        await until("both have asked", two, poll_s=0.01)
        assert await process.wait() == 0


async def test_no_agent() -> None:
    """If no agent ever answered, the error names its address, within the call's time limit."""
    async with MeshClient("web", agent=NOBODY) as mesh:
        with pytest.raises(NoConfiguration, match=NOBODY) as caught:
            await mesh.get("http://api/", timeout_s=0.05)
        assert caught.value.definite


async def test_the_wait_for_an_agent_counts_as_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    """That is the timeout of requests and httpx."""
    monkeypatch.setattr("raftreg.dataplane.client.source.OBTAIN_S", 3600.0)
    async with MeshClient("web", agent=NOBODY) as mesh:
        with pytest.raises(NoConfiguration):
            await mesh.get("http://api/", silence_s=0.05)


async def test_a_refused_token(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The error says so, and the next call finds the token that is in the file by then."""
    file = tmp_path / "token"
    file.write_text("old")
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", str(file))
    async with agent_stand() as stand, MeshClient("web", agent=stand.address) as mesh:
        stand.token = "new"
        with pytest.raises(NoConfiguration, match="it refuses the token: ACL not found"):
            await mesh.get("http://api/", timeout_s=0.5)
        file.write_text("new")
        with pytest.raises(MeshRefused):  # there is no instance
            await mesh.get("http://api/", timeout_s=30.0)


async def test_outside_of_its_block() -> None:
    """Before and after its block a client refuses to work, instead of never answering."""
    mesh = MeshClient.local({"api": []})
    with pytest.raises(RuntimeError, match="async with"):
        await mesh.get("http://api/")
    async with mesh:
        with pytest.raises(RuntimeError, match="event loop"):
            await asyncio.to_thread(asyncio.run, mesh.get("http://api/"))
    with pytest.raises(RuntimeError, match="async with"):
        await mesh.get("http://api/")
    with pytest.raises(RuntimeError, match="another"):
        await mesh.__aenter__()


async def test_calls_that_outlive_it() -> None:
    """They end with it, and open nothing anew."""
    async with (
        running(hangs) as api,
        asyncio.TaskGroup() as tasks,
        client(api.address, settings=EAGER) as mesh,
    ):

        async def call() -> None:
            with pytest.raises(ConnectionLost, match="closed"):
                await mesh.get("http://api/")

        tasks.create_task(call())
        await api.came.wait()
    async with running(falls_silent) as api:
        async with client(api.address) as mesh:
            answer = await mesh.stream("GET", "http://api/").__aenter__()
            chunks = answer.chunks()
            await anext(chunks)
        with pytest.raises(ConnectionLost):
            await anext(chunks)


async def test_error_of_the_block() -> None:
    """An exception in the `async with` block is passed on unchanged, and the client is closed."""
    async with agent_stand() as stand:
        with pytest.raises(KeyError, match="mine"):
            async with MeshClient("web", agent=stand.address):
                raise KeyError("mine")
        assert len(asyncio.all_tasks()) == 1


# -- instances that speak the mesh's TLS -----------------------------------------------------------


class Proven:
    """An instance that shows the certificate of a service.

    Attributes:
        address: Where it listens.
        heard: Paths that were asked for.
        callers: Who asked, by their certificates.
    """

    def __init__(self, identity: ServiceCertificates) -> None:
        self.identity = identity
        self.address = ""
        self.heard: list[str] = []
        self.callers: set[str] = set()

    async def answer(self, request: web.Request) -> web.Response:
        """Notes a request."""
        assert request.transport is not None
        self.heard.append(request.path)
        self.callers.add(self.identity.source(request.transport.get_extra_info("peercert")))
        return web.json_response(1)


@asynccontextmanager
async def proven(stand: AuthorityStand, service: str) -> AsyncIterator[Proven]:
    """An instance with a certificate."""
    async with AgentClient(stand.address) as agent, asyncio.TaskGroup() as tasks:
        identity = ServiceCertificates(agent, service, Random(1))
        following = tasks.create_task(identity.run())
        await identity.first()
        instance = Proven(identity)
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", instance.answer)
        runner = AppRunner(app, shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=identity.incoming()).start()
        instance.address = f"127.0.0.1:{runner.addresses[0][1]}"
        try:
            yield instance
        finally:
            await runner.cleanup()
            following.cancel()


async def test_secure_instance() -> None:
    """Both ends prove who they are; new connections do so by the newest certificates."""
    async with authority_stand() as stand, proven(stand, "api") as api:
        await stand.give(document("r1", {"api": at(api.address, secure=True)}))
        async with MeshClient("web", agent=stand.address) as mesh:
            for _ in range(3):
                assert (await mesh.get("http://api/")).ok
            assert api.callers == {"web"}
            assert at_rest(mesh)


async def test_wrong_peer() -> None:
    """Nothing is sent to an instance that stands for another service."""
    async with authority_stand() as stand, proven(stand, "evil") as evil:
        await stand.give(document("r1", {"api": at(evil.address, secure=True)}))
        async with MeshClient("web", agent=stand.address) as mesh:
            with pytest.raises(MeshRefused, match="'evil' answered") as caught:
                await mesh.post("http://api/secret", data=b"secret")
            assert caught.value.reason is Reason.UPSTREAM_FAILED
            assert caught.value.definite
            assert evil.heard == []
            assert at_rest(mesh)


async def test_wrong_clock() -> None:
    """The error names the clock, and by how much it is off."""
    async with authority_stand() as stand:
        stand.behind_s = 10 * 86_400.0
        async with proven(stand, "api") as api:
            await stand.give(document("r1", {"api": at(api.address, secure=True)}))
            async with MeshClient("web", agent=stand.address) as mesh:
                with pytest.raises(MeshRefused, match="10 days ahead of the registry's"):
                    await mesh.get("http://api/")


async def test_strange_authority() -> None:
    """Nothing is sent to who has a certificate of another authority, in the mesh or outside."""
    async with authority_stand() as stand, authority_stand() as other, proven(other, "api") as api:
        await stand.give(document("r1", {"api": at(api.address, secure=True)}))
        async with MeshClient("web", agent=stand.address, outside=["127.0.0.1"]) as mesh:
            for url in ("http://api/", f"https://{api.address}/"):
                with pytest.raises(MeshRefused, match="certificate verify failed") as caught:
                    await mesh.post(url, data=b"secret")
                assert caught.value.definite
        assert api.heard == []


async def test_secure_without_agent() -> None:
    """A client without an agent has no certificate to show, and says so."""
    config = document("r1", {"api": at(NOBODY, secure=True)})
    async with MeshClient("web", config=config) as mesh:
        with pytest.raises(MeshRefused, match="no certificate"):
            await mesh.get("http://api/")


async def test_stand_is_what_it_says() -> None:
    """An agent that stops and starts again is followed again."""
    stand = await AgentStand().start()
    async with running(says(1)) as api, MeshClient("web", agent=stand.address) as mesh:
        await stand.stop()
        with pytest.raises(NoConfiguration):
            await mesh.get("http://api/", timeout_s=0.01)
        await stand.give(document("r2", {"api": at(api.address)}))
        await stand.start()
        assert (await mesh.get("http://api/")).ok
        await stand.stop()
