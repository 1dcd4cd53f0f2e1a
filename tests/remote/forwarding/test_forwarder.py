"""Requests that an agent forwards to servers."""

import asyncio
import io
import socket
from typing import Any
from unittest.mock import Mock

import pytest
from aiohttp import web
from yarl import URL

from raftreg.client.api import RegistryClient
from raftreg.config import HttpLimits
from raftreg.core.changes import Topic
from raftreg.http.error_responses import TooManyWatches
from raftreg.http.params import NO_QUERY
from raftreg.remote.forwarding.forwarder import WATCH_CONNECTIONS_MAX, Forwarder
from raftreg.remote.forwarding.shared_reads import SharedRead
from raftreg_agent.process.notify import sd_notify
from tests.agent.servers_rig import Mood, running, servers, settings_for

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_requests_and_answers_pass_as_they_are(session: Any) -> None:
    """Escapes in keys, queries, bodies, statuses and headers of the registry."""
    async with servers() as (server,), running(settings_for(server)) as app:
        base = f"http://{app.http_address}"
        url = URL(f"{base}/v1/kv/a%2Fb%20c%3F?flags=7&stale", encoded=True)
        async with session.put(url, data=b"value") as answer:
            assert (answer.status, await answer.read()) == (200, b"true")
            assert answer.headers["X-Odd"] == "kept"
        assert server.history.puts == ["/v1/kv/a%2Fb%20c%3F?flags=7&stale= value"]
        async with session.get(f"{base}/v1/kv/none") as answer:
            assert (answer.status, await answer.read()) == (404, b"")
            assert answer.headers["X-Consul-Index"] == "7"
        async with session.head(f"{base}/v1/kv/none") as answer:
            assert answer.status == 404
        async with session.get(f"{base}/v1/no-such-thing") as answer:
            assert answer.status == 404
            length = answer.headers["Content-Length"]
        async with session.head(f"{base}/v1/no-such-thing") as answer:
            assert (answer.status, answer.headers["Content-Length"]) == (404, length)


@pytest.mark.parametrize("status", [409, 429, 500, 503])
async def test_an_error_status_with_data_is_an_answer(session: Any, status: int) -> None:
    """Autopilot says by 429 that a server is unhealthy; asked again, it would say the same."""

    async def unhealthy(request: web.Request) -> web.Response:
        del request
        return web.json_response({"Healthy": False}, status=status)

    async with servers() as (server,), running(settings_for(server)) as app:
        await server.stop()
        server._get = unhealthy
        await server.start()
        async with session.get(f"http://{app.http_address}/v1/kv/health") as answer:
            assert (answer.status, await answer.json()) == (status, {"Healthy": False})
        assert server.requests.count("GET /v1/kv/health") == 1


async def test_header_fields_are_handed_on_whatever_their_letter_case(session: Any) -> None:
    """Each once; without `Cache-Control`, a cached answer may have any age."""
    seen: list[list[str]] = []

    async def see(request: web.Request) -> web.Response:
        names = ("Cache-Control", "X-Raftreg-Request-Id", "X-Consul-Token")
        seen.append([value for name in names for value in request.headers.getall(name, ["-"])])
        return web.Response(body=b"true")

    async with servers() as (server,), running(settings_for(server)) as app:
        await server.stop()
        server._put = see
        await server.start()
        given = {
            "cache-control": "max-age=0",
            "x-raftreg-request-id": "p/1/1",
            "x-consul-token": "t",
        }
        for headers in (given, {}):
            url = f"http://{app.http_address}/v1/kv/k?cached"
            async with session.put(url, data=b"v", headers=headers) as answer:
                assert answer.status == 200
    assert seen[0] == ["max-age=0", "p/1/1", "t"]
    assert [seen[1][0], seen[1][2]] == ["max-stale", "-"]


async def test_a_blocking_query_survives_the_death_of_its_server(
    session: Any, eventually: Any
) -> None:
    """It is asked again at another server, without an error seen by the client."""
    async with servers(2) as mesh, running(settings_for(*mesh)) as app:
        url = f"http://{app.http_address}/v1/kv/k?index=7&wait=60s"
        waiting: Topic = ("kv", "k")

        async def watch() -> int:
            async with session.get(url) as answer:
                return int(answer.status)

        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(watch())
            await eventually(lambda: any("wait=60s" in _all(server) for server in mesh))
            first = next(server for server in mesh if "wait=60s" in _all(server))
            (second,) = (server for server in mesh if server is not first)
            await first.stop()
            await eventually(lambda: "wait=60s" in _all(second))
            await eventually(lambda: app.forwarder.watches == 1)
            second.hub.publish([waiting])
            assert await watching == 404


def _all(server: Any) -> str:
    return "\n".join(server.requests)


async def test_a_client_that_goes_away_is_forgotten(session: Any, eventually: Any) -> None:
    """Its blocking query ends at the agent, which holds a bounded number of them."""
    async with servers() as (server,), running(settings_for(server)) as app:
        url = f"http://{app.http_address}/v1/kv/k?index=7&wait=60s"
        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(session.get(url))
            await eventually(lambda: app.forwarder.watches == 1)
            watching.cancel()
        await eventually(lambda: app.forwarder.watches == 0)


async def test_a_write_whose_answer_is_lost_acts_once(session: Any) -> None:
    """The agent names it, so that its repetition at another server has no further effect."""
    async with servers(2) as (bad, good), running(settings_for(bad, good)) as app:
        bad.mood = Mood.FORGETFUL
        app.connections.requests.distrust(f"http://{good.address}")
        url = f"http://{app.http_address}/v1/kv/k"
        async with session.put(url, data=b"v") as answer:
            assert await answer.read() == b"true"
        assert [asked for asked in bad.requests if "kv" in asked]
        assert good.history.puts == ["/v1/kv/k v"]


async def test_no_leader_is_told_in_the_words_that_clients_know(session: Any) -> None:
    """After the bounded wait, with the status of a server."""
    async with servers() as (server,):
        # A last attempt of the write is begun only when there is time for its answer.
        limits = HttpLimits(read_timeout_s=0.2, write_timeout_s=3.0)
        async with running(settings_for(server, http=limits)) as app:
            server.mood = Mood.LEADERLESS
            url = f"http://{app.http_address}/v1/kv/k"
            for method in ("GET", "PUT"):
                async with session.request(method, url) as answer:
                    assert answer.status == 500
                    assert "No cluster leader" in await answer.text()


async def test_no_server_is_told_like_no_leader(session: Any) -> None:
    """The client does not learn which server refuses connections; nothing has happened."""
    async with servers() as (server,):
        limits = HttpLimits(read_timeout_s=0.2, write_timeout_s=4.0)
        async with running(settings_for(server, http=limits)) as app:
            await server.stop()
            url = f"http://{app.http_address}/v1/kv/k"
            for method in ("GET", "PUT"):
                async with session.request(method, url) as answer:
                    assert (answer.status, await answer.text()) == (500, "No cluster leader")


async def test_bad_options_and_large_bodies_are_refused_here(session: Any) -> None:
    """They don't reach a server."""
    async with servers() as (server,), running(settings_for(server)) as app:
        base = f"http://{app.http_address}/v1/kv/k"
        async with session.get(f"{base}?index=x") as answer:
            assert (answer.status, await answer.text()) == (400, "Invalid index")
        async with session.put(base, data=io.BytesIO(b"x" * (2 << 20))) as answer:
            assert answer.status == 413
        assert not [asked for asked in server.requests if "/v1/kv/k" in asked]


async def test_long_reads_for_many_are_bounded_too() -> None:
    """Requests on behalf of waiting clients count like theirs."""
    client = RegistryClient(["127.0.0.1:1"])
    forwarder = Forwarder(client, client, Mock(address="", reads={}), HttpLimits(), "h1")
    forwarder.watches = WATCH_CONNECTIONS_MAX
    with pytest.raises(TooManyWatches):
        await forwarder.watch(SharedRead.of("/v1/health/service/web", NO_QUERY), (), 9, 60.0)
    assert forwarder.watches == WATCH_CONNECTIONS_MAX


def test_systemd_is_told(tmp_path: Any) -> None:
    """A datagram goes to the socket in `NOTIFY_SOCKET`; nothing happens without one."""
    assert not sd_notify("READY=1", "")
    assert not sd_notify("READY=1", str(tmp_path / "nobody"))
    path = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(path)
        assert sd_notify("READY=1", path)
        assert listener.recv(64) == b"READY=1"
