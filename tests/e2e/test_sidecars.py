"""Services call each other through their sidecars, whatever happens around them."""

import asyncio
import contextlib
import json
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from raftreg_agent.process.ending import RESTART_SIGNAL
from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member, clean_environment, raftreg
from tests.e2e.sidecars import ADMIN_PORT, PROXY_PORT, SERVICE_PORT, UPSTREAM_PORT, Hosts, sidecars
from tests.support.waiting import eventually, until


@pytest.fixture
async def hosts(api: Api, tmp_path: Path) -> AsyncIterator[Hosts]:
    """No service yet."""
    async with sidecars(api, tmp_path) as found:
        yield found


async def speaks_http(api: Api, agent: Member, *services: str) -> None:
    """Tells the registry."""
    for name in services:
        body = {"Kind": "service-defaults", "Name": name, "Protocol": "http"}
        await api.put(agent, "/v1/config", body)


async def intention(api: Api, agent: Member, source: str, destination: str, action: str) -> None:
    """Lets a service call another, or not."""
    body = {
        "Kind": "service-intentions",
        "Name": destination,
        "Sources": [{"Name": source, "Action": action}],
    }
    await api.put(agent, "/v1/config", body)


async def test_intentions_certificates_and_garbage(
    cluster: Cluster, api: Api, hosts: Hosts
) -> None:
    """A change holds for the next call; a rotation and rude strangers cost none."""
    here, there = cluster.agents
    await speaks_http(api, here, "stock")
    stock = await hosts.service(there, "stock")
    shop = await hosts.service(here, "shop", calls="stock", brings=True)
    await hosts.answers(shop, 200)
    assert (await hosts.call(shop))[1] == stock

    await intention(api, here, "shop", "stock", "deny")
    await hosts.answers(shop, 403)
    await intention(api, here, "shop", "stock", "allow")
    await hosts.answers(shop, 200)

    public = await public_port(api, there, stock)
    async with hosts.calling(shop) as calls:
        await calls.more()
        before = await certificate(hosts, stock)
        await api.put(here, "/v1/connect/ca/configuration", {"Rotate": True})
        for name in (stock, shop):

            async def renewed(name: str = name) -> bool:
                return await certificate(hosts, name) != before

            await until(f"{name} has a new certificate", renewed)
        ports = (UPSTREAM_PORT, PROXY_PORT, ADMIN_PORT)
        rude = [(there.address, public), *((here.address, port) for port in ports)]
        silent = [await rudely(*place) for place in rude]
        await calls.more()
        for writer in silent:
            writer.close()
    assert calls.failed == []

    _, figures = await hosts.admin(shop, "metrics")
    assert 'destination="stock"' in figures
    assert (await hosts.admin(stock, "drain", "POST"))[0] == 202
    for name in (stock, shop):
        assert await hosts.sidecars[name].stop() == 0
    for agent, name in ((here, shop), (there, stock)):
        checks = (await api.get(agent, "/v1/agent/checks")).json()
        assert checks[f"raftreg-proxy:{name}-sidecar-proxy"]["Status"] == "critical"


async def certificate(hosts: Hosts, name: str) -> str:
    """The line of a sidecar's page that tells which certificate it has."""
    _, page = await hosts.admin(name, "mesh")
    return next(line for line in page.splitlines() if "CertificateSerial" in line)


async def public_port(api: Api, agent: Member, service_id: str) -> int:
    """Return the port on which the sidecar of an instance accepts calls."""
    answer = await api.get(agent, f"/v1/agent/service/{service_id}-sidecar-proxy")
    return int(answer.json()["Port"])


async def rudely(address: str, port: int) -> asyncio.StreamWriter:
    """Sends garbage; gives a connection that has said half a word and says no more."""
    for garbage in (b"\x00" * 3000, b"\x16\x03\x01\xff\xff" + b"A" * 3000, b"GET /\r\n\n\n\r\n"):
        reader, writer = await asyncio.open_connection(address, port)
        with contextlib.suppress(ConnectionError):
            writer.write(garbage)
            writer.write_eof()
            await reader.read(-1)
        writer.close()
    _, writer = await asyncio.open_connection(address, port)
    writer.write(b"\x16\x03" if port >= 20_000 else b"GET / HT")
    return writer


async def test_calls_go_on_without_an_agent(cluster: Cluster, api: Api, hosts: Hosts) -> None:
    """After a planned restart or a crash. Changes meanwhile arrive after the agent's return."""
    here, there = cluster.agents
    await speaks_http(api, here, "paper", "nowhere")
    await hosts.service(there, "paper")
    press = await hosts.service(here, "press", calls="paper")
    await hosts.answers(press, 200)

    async def through_its_sidecar() -> bool:
        return '"Secure": true' in (await hosts.admin(press, "config"))[1]

    # What its agent has not told by now it can't know; past the sidecar nobody is denied.
    await until("press calls paper through its sidecar", through_its_sidecar)
    async with hosts.calling(press) as calls:
        await calls.more()
        for agent in cluster.agents:
            agent.send(RESTART_SIGNAL)
        await eventually(lambda: not (here.running or there.running))
        await calls.more()
        await api.settled(cluster)
        await calls.more()
        cluster.kill([here])
        await calls.more(300)
    assert calls.failed == []
    await intention(api, there, "press", "paper", "deny")
    await hosts.answers(press, 403)
    body = {"Kind": "service-resolver", "Name": "paper", "Redirect": {"Service": "nowhere"}}
    await api.put(there, "/v1/config", body)
    cluster.start([here])
    await hosts.answers(press, 503)


async def test_a_sidecar_that_is_told_to_end_loses_no_call(
    cluster: Cluster, api: Api, hosts: Hosts
) -> None:
    """Others answer, until it is back."""
    here, there = cluster.agents
    await speaks_http(api, here, "bread")
    first = await hosts.service(here, "bread")
    second = await hosts.service(there, "bread")
    baker = await hosts.service(here, "baker", address=next_to(here), calls="bread")
    async with hosts.calling(baker) as calls:
        for name in (first, second):

            async def answers(name: str = name) -> bool:
                return name in calls.answered

            await until(f"{name} answers", answers)
        assert await hosts.sidecars[second].stop() == 0
        calls.answered.clear()
        await calls.more()
        assert set(calls.answered) == {first}
        await hosts.start(second)
        await until(f"{second} answers again", answers)
    assert calls.failed == []


async def test_intentions_hold_after_the_called_sidecar_has_stopped(
    cluster: Cluster, api: Api, hosts: Hosts
) -> None:
    """The program still listens on its published address, where callers reach it in plaintext."""
    here, there = cluster.agents
    await speaks_http(api, here, "vault")
    await intention(api, here, "clerk", "vault", "deny")
    vault = await hosts.service(there, "vault")
    clerk = await hosts.service(here, "clerk", calls="vault")
    reached = hosts.before[vault] = AsyncMock()
    await hosts.answers(clerk, 403)
    assert await hosts.sidecars[vault].stop() == 0

    async def is_applied_by_the_caller() -> bool:
        assert (await hosts.call(clerk))[0] != 200
        _, config = await hosts.admin(clerk, "config")
        return '"Secure": true' not in config and '"deny"' in config

    await until("clerk knows that the sidecar has stopped", is_applied_by_the_caller)
    assert ((await hosts.call(clerk))[0], reached.await_count) == (403, 0)
    await intention(api, here, "clerk", "vault", "allow")
    await hosts.answers(clerk, 200)
    assert reached.await_count == 1

    permission = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
    sources = [{"Name": "clerk", "Permissions": [permission]}]
    route = {"Match": {"HTTP": {"PathPrefix": "/v1"}}, "Destination": {"PrefixRewrite": "/"}}
    entry = {"Kind": "service-intentions", "Name": "vault", "Sources": sources}
    await api.put(here, "/v1/config", entry)

    async def explains(*words: str) -> bool:
        ran = await asyncio.to_thread(
            subprocess.run,
            raftreg(*words, "--http-addr", here.url),
            input=json.dumps({"Kind": "service-router", "Name": "vault", "Routes": [route]}),
            env=clean_environment(),
            capture_output=True,
            text=True,
            check=False,
        )
        said = " ".join((ran.stdout + ran.stderr).split())
        return "vault needs a sidecar" in said and "remove PrefixRewrite" in said

    assert await explains("config", "write", "-", "--yes")
    await until("status names cause and remedy", lambda: explains("status"))
    assert await explains("why", "vault")
    await hosts.answers(clerk, 503)
    assert "start one, or remove that change" in (await hosts.call(clerk))[1]


async def test_a_service_whose_sidecar_ends_first_can_finish(
    cluster: Cluster, api: Api, hosts: Hosts
) -> None:
    """Its last answer needs a call of its own, which the registry hears of, too."""
    here, there = cluster.agents
    await speaks_http(api, here, "flour", "cake")
    await hosts.service(there, "flour")
    cake = await hosts.service(there, "cake", address=next_to(there), calls="flour")
    guest = await hosts.service(here, "guest", calls="cake")
    await hosts.answers(guest, 200)
    begun, go_on = asyncio.Event(), asyncio.Event()
    needed: list[int] = []

    async def bake() -> None:
        begun.set()
        await go_on.wait()
        needed.append((await hosts.call(cake))[0])

    async def closed() -> bool:
        return '"Upstream": ""' not in (await hosts.admin(cake, "mesh"))[1]

    hosts.before[cake] = bake
    async with asyncio.TaskGroup() as tasks:
        last = tasks.create_task(hosts.call(guest, "POST"))
        await begun.wait()
        ending = tasks.create_task(hosts.sidecars[cake].stop())
        await until("others can't call any more", closed)
        go_on.set()
    assert (last.result(), ending.result(), needed) == ((200, cake), 0, [200])

    async def told() -> bool:
        rows = (await api.get(here, "/v1/mesh/traffic")).json()["Edges"]
        return ("cake", "flour") in {(row["Source"], row["Destination"]) for row in rows}

    await until("the registry knows of the last call", told)


#: Serves; once it is told to end it calls somebody, and ends with 7 if that went well.
PROGRAM = f"""
import signal, sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.request import urlopen

def end(*_):
    with urlopen(f"http://{{sys.argv[1]}}:{UPSTREAM_PORT}/") as answer:
        sys.exit(7 if answer.status == 200 else 1)

signal.signal(signal.SIGTERM, end)
HTTPServer((sys.argv[1], {SERVICE_PORT}), BaseHTTPRequestHandler).serve_forever()
"""


async def test_a_program_behind_its_sidecar_calls_to_its_end(
    cluster: Cluster, api: Api, hosts: Hosts
) -> None:
    """It hears of the end while its calls still go out, and its exit code is the sidecar's."""
    here, there = cluster.agents
    await speaks_http(api, here, "sugar")
    await hosts.service(there, "sugar")
    command = (sys.executable, "-c", PROGRAM, here.address)
    syrup = await hosts.program(here, "syrup", *command, calls="sugar")
    await hosts.answers(syrup, 200)
    assert await hosts.sidecars[syrup].stop() == 7


async def test_a_service_that_ends_before_its_sidecar_is_called_no_more(
    cluster: Cluster, api: Api, hosts: Hosts
) -> None:
    """The sidecar refuses such calls as safe to retry, and then reports the service as failing."""
    here, there = cluster.agents
    await speaks_http(api, here, "honey")
    first = await hosts.service(here, "honey")
    second = await hosts.service(there, "honey")
    bear = await hosts.service(here, "bear", address=next_to(here), calls="honey")
    answered = {(await hosts.call(bear, "POST"))[1] for _ in range(20)}
    assert answered == {first, second}
    await hosts.serve_no_more(second)
    assert {await hosts.call(bear, "POST") for _ in range(20)} == {(200, first)}

    async def ready() -> tuple[int, str]:
        return await hosts.admin(second, "ready")

    async def away() -> bool:
        return "takes no connections" in (await ready())[1]

    await until("its sidecar knows", away)
    await hosts.serve(second, there.address)

    async def back() -> bool:
        return (await ready())[0] == 200

    await until("its sidecar knows that it is back", back)


def next_to(agent: Member) -> str:
    """Another address of the same host."""
    return agent.address.rpartition(".")[0] + f".{100 + int(agent.address.rpartition('.')[2])}"
