"""Deadline and trace headers that calls inherit from a received request."""

import asyncio
from typing import Any

import pytest

from raftreg.dataplane.client import MeshClient, MeshRefused, NotInMesh, Reason
from raftreg.dataplane.observe import Exchange, Observer
from tests.client.rigs import drops, hangs
from tests.dataplane.client.rigs import at_rest, client, echoes, running

TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


async def told(mesh: MeshClient, **options: Any) -> dict[str, str]:
    """Headers that arrive with a call."""
    answer = await mesh.get("http://api/", **options)
    found: dict[str, str] = (await answer.json())["headers"]
    return found


async def left_ms(mesh: MeshClient, **options: Any) -> int:
    """The time that a called service is told to have."""
    return int((await told(mesh, **options))["x-raftreg-deadline"])


async def test_deadline() -> None:
    """A block bounds its calls together; the shortest of all times counts."""
    async with running(echoes) as api, client(api.address) as mesh:
        assert 14_000 < await left_ms(mesh) <= 15_000
        with mesh.deadline(10.0):
            assert 9_000 < await left_ms(mesh) <= 10_000
            assert await left_ms(mesh, timeout_s=5.0) <= 5_000
            with mesh.deadline(30.0):
                assert await left_ms(mesh) <= 10_000
                assert (await asyncio.gather(left_ms(mesh)))[0] <= 10_000
        assert await left_ms(mesh) > 14_000


async def test_out_of_time() -> None:
    """After the deadline of a block, nothing is sent."""
    async with running(hangs) as api, client(api.address) as mesh:
        with mesh.deadline(0.05):
            for attempts in (1, 0):
                with pytest.raises(MeshRefused, match="time limit of the call passed") as caught:
                    await mesh.get("http://api/")
                assert caught.value.reason is Reason.DEADLINE
                assert caught.value.attempts == attempts


async def test_hardly_any_time() -> None:
    """However little time there is, and whenever it ends, the call ends with it."""
    async with running(hangs) as api, client(api.address) as mesh:
        for at in range(300):
            with mesh.deadline(at / 200_000), pytest.raises(MeshRefused):
                await mesh.get("http://api/")
        assert at_rest(mesh)


async def test_incoming() -> None:
    """Time and trace of a request pass to the calls made for it, and to no others."""
    came = {
        "X-Raftreg-Deadline": "4000",
        "Traceparent": TRACE,
        "tracestate": "a=1",
        "Authorization": "secret",
    }
    async with running(echoes) as api, client(api.address) as mesh:
        with mesh.incoming(came):
            headers = await told(mesh)
            assert 3_000 < int(headers["x-raftreg-deadline"]) <= 4_000
            assert (headers["traceparent"], headers["tracestate"]) == (TRACE, "a=1")
            assert "authorization" not in headers
            assert (await told(mesh, headers={"TraceParent": "own"}))["traceparent"] == "own"
        assert "traceparent" not in await told(mesh)
        with mesh.incoming({"X-Raftreg-Deadline": "soon", "grpc-timeout": "1x"}):
            assert await left_ms(mesh) > 14_000


async def test_outside() -> None:
    """Hosts that are listed are called as their URLs say; they learn neither times nor traces."""
    config = client().engine.config
    async with (
        running(drops, echoes) as stranger,
        MeshClient("web", config=config, outside=["127.0.0.1"], observer=Looking()) as mesh,
    ):
        with mesh.incoming({"traceparent": TRACE}), mesh.deadline(5.0):
            answer = await mesh.get(f"http://{stranger.address}/a?b=1", headers={"X-Key": "1"})
        came = await answer.json()
        assert (came["target"], answer.attempts) == ("/a?b=1", 2)
        assert came["headers"]["host"] == stranger.address
        assert came["headers"]["x-key"] == "1"
        assert not {"traceparent", "x-raftreg-deadline"} & came["headers"].keys()
        with pytest.raises(NotInMesh):
            await mesh.get("http://127.0.0.2/")


class Looking(Observer):
    """Notes what it sees, and traces."""

    looks = True
    traces = True

    def __init__(self) -> None:
        self.seen: list[Exchange] = []

    def pass_on(self, traceparent: str) -> str:
        """Tells that it was here."""
        return f"{traceparent}+1"

    def ended(self, exchange: Exchange) -> None:
        """Notes a call."""
        self.seen.append(exchange)


async def test_observer() -> None:
    """Access logs and traces see the calls of a program as they see those of a sidecar."""
    looking = Looking()
    async with running(echoes) as api:
        config = client(api.address).engine.config
        async with MeshClient("web", config=config, observer=looking) as mesh:
            with mesh.incoming({"traceparent": "t", "tracestate": "a=1"}):
                headers = await told(mesh)
            assert headers["traceparent"] == "t+1"
            assert "tracestate" not in headers  # that was no trace, so this is the state of none
            await mesh.post("http://api/a?b=1", data=b"12345")
            with pytest.raises(MeshRefused):
                await mesh.get("http://api/", timeout_s=0.0)
            assert b'destination="api"' in await mesh.telemetry.page()
    first, second, third = looking.seen
    assert (first.parent, first.traceparent) == ("t", "t+1")
    assert (second.method, second.target, second.status) == ("POST", "/a?b=1", 200)
    assert (second.instance, second.attempts, second.received_bytes) == (api.address, 1, 5)
    assert second.sent_bytes > 0
    assert (third.status, third.reason, third.attempts) == (504, "deadline-exceeded", 0)
