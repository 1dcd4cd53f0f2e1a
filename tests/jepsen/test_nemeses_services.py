"""Faults of services: each hits whom it names, is proved, and leaves everything as it was."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest

from jepsen_like.environment.api import Environment, Host
from jepsen_like.environment.hosts import ProcessHost
from jepsen_like.http import Endpoint, HttpClient
from jepsen_like.mesh import layout
from jepsen_like.mesh.content import content
from jepsen_like.mesh.instance import Instance, Manner
from jepsen_like.nemeses import lasting, mesh, services
from jepsen_like.nemeses.base import Fault

AGENTS = ("a1", "a2", "a3")
SLEEPER = (sys.executable, "-c", "import time; time.sleep(1000)")


class Stage:
    """An environment of hosts that do nothing, or of instances that answer."""

    def __init__(self, agents: list[Host], programs: list[Host], client: HttpClient | None) -> None:
        self.agents = agents
        self.programs = programs
        self.servers: list[Host] = []
        self._client = client

    def host(self, name: str) -> Host:
        """By name."""
        return next(host for host in (*self.agents, *self.programs) if host.name == name)

    async def leader(self, timeout_s: float = 5.0) -> None:
        """Nobody."""

    async def ask(self, host: Host, path: str, method: str = "GET", body: Any = None) -> Any:
        """See `Environment.ask`."""
        assert self._client is not None
        data = b"" if body is None else json.dumps(body).encode()
        answer = await self._client.request(host.name, method, path, body=data)
        return json.loads(answer.body)


def sleeper(name: str, folder: Path) -> Host:
    """A process that does nothing."""
    return ProcessHost(
        name, "127.0.0.1", lambda _: SLEEPER, data_dir=folder / name, log=folder / "log"
    )


@pytest.fixture
async def asleep(tmp_path: Path) -> AsyncIterator[Environment]:
    """All processes of a mesh, asleep."""
    agents = [sleeper(name, tmp_path) for name in AGENTS]
    programs = [sleeper(each.name, tmp_path) for each in layout.programs(AGENTS)]
    for host in (*agents, *programs):
        await host.start()
    yield cast(Environment, Stage(agents, programs, None))
    for host in (*agents, *programs):
        await host.kill()


async def test_processes_of_services_are_killed_and_restarted(asleep: Environment) -> None:
    """`only` names the affected processes, and no others were affected."""
    everybody = {host.name: host.pid for host in (*asleep.agents, *asleep.programs)}
    for number, kind in enumerate(services.FAULTS):
        fault: Fault = kind()
        done = await fault.inject(asleep, Random(number))
        hit = {name for name in everybody if asleep.host(name).state() in {"-", "T"}}
        assert hit == set(done["only"]) != set(), kind.name
        assert (await fault.heal(asleep)).acted, kind.name
        assert not (await fault.heal(asleep)).acted, kind.name
        assert all(asleep.host(name).state() not in {"-", "T"} for name in everybody)


async def test_all_but_one_and_whole_hosts(asleep: Environment) -> None:
    """These two faults affect the expected processes."""
    done = await services.KillInstances().inject(asleep, Random(1))
    assert len(done["only"]) == len(AGENTS) - 1
    await services.KillInstances().heal(asleep)
    done = await services.KillHost().inject(asleep, Random(2))
    (agent,) = {layout.host_of(name) for name in done["only"]}
    assert {agent, f"api@{agent}", f"api-proxy@{agent}"} <= set(done["only"])


@pytest.fixture
async def client(tmp_path: Path) -> AsyncIterator[HttpClient]:
    """To an instance."""
    instance = Instance("api@a1", "v1", tmp_path / "journal")
    server = await instance.serve("127.0.0.1", 0)
    host, _, port = instance.endpoint.rpartition(":")
    async with HttpClient({"api@a1": Endpoint(host, int(port))}) as opened:
        yield opened
    server.close()


async def raw(client: HttpClient, request: bytes) -> bytes:
    """What comes back until the connection ends, or nothing more comes."""
    place = json.loads((await client.request("api@a1", "GET", "/definition")).body)["Check"]["HTTP"]
    host, port = place.removeprefix("http://").partition("/")[0].split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(request)
    writer.write_eof()
    try:
        return await reader.read(-1)
    finally:
        writer.close()


def _calls() -> Iterator[bytes]:
    body = content(7, 10)
    yield b"POST /call/7?asks=10&answer=20 HTTP/1.1\r\nContent-Length: 10\r\n\r\n" + body
    chunks = b"4\r\n%b\r\n6;x=y\r\n%b\r\n0\r\nA: b\r\n\r\n" % (body[:4], body[4:])
    head = (
        b"POST /call/7?asks=10&answer=20&chunked=1 HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    yield head + chunks


@pytest.mark.parametrize("call", list(_calls()), ids=["length", "chunks"])
async def test_an_instance_keeps_a_journal_and_answers_in_its_manner(
    client: HttpClient, call: bytes
) -> None:
    """Well, with garbage, with half of the body, or with more than was asked for."""
    answers = {}
    for manner in (Manner.GARBAGE, Manner.CUT, Manner.MORE, Manner.WELL):
        body = json.dumps(manner.value).encode()
        await client.request("api@a1", "PUT", "/manner", body=body)
        answers[manner] = await raw(client, call)
    good = answers[Manner.WELL]
    assert b"X-Call: 7\r\n" in good
    assert not answers[Manner.GARBAGE].startswith(b"HTTP/")
    assert good.startswith(answers[Manner.CUT])
    assert answers[Manner.CUT] != good
    assert answers[Manner.MORE].startswith(good)
    assert answers[Manner.MORE].count(b"HTTP/1.1 200") == 2
    journal = json.loads((await client.request("api@a1", "GET", "/journal")).body)
    assert journal == [[7, ""]] * 4


@pytest.mark.parametrize(
    ("request_", "problem"),
    [
        (b"POST /call/7?asks=3 HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc", "body is another"),
        (b"GET / HTTP/1.1\r\nContent-Length: 1\r\ncontent-length: 2\r\n\r\nx", "ambiguous length"),
        (b"GET /\r\n\r\n", "no request line"),
        (b"GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nabc\r\n", "a chunk"),
    ],
)
async def test_malformed_requests_are_noted(
    client: HttpClient, request_: bytes, problem: str
) -> None:
    """They are in the journal, which the checker reads."""
    await raw(client, request_)
    ((_, told),) = json.loads((await client.request("api@a1", "GET", "/journal")).body)
    assert problem in told


@pytest.mark.parametrize("kind", [mesh.SlowInstance, mesh.GarblingInstance, lasting.BrokenService])
async def test_misbehaviour_is_proved_by_responses(
    client: HttpClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: type[Fault]
) -> None:
    """An instance that was not called has not acted."""
    monkeypatch.setattr("jepsen_like.mesh.instance.SLOW_S", 0.0)
    environment = cast(Environment, Stage([], [sleeper("api@a1", tmp_path)], client))
    for calls in (0, 1):
        fault = kind()
        assert (await fault.inject(environment, Random(1)))["only"] == ["api@a1"]
        for _ in range(calls):
            await raw(client, next(_calls()))
        assert (await fault.heal(environment)).acted is bool(calls)
    assert b"X-Call: 7" in await raw(client, next(_calls()))
