"""Instances that die, hang, lie or are overrun; and what their callers see of it."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from aiohttp import web

from raftreg.dataplane.client import MeshClient, MeshRefused, Reason, Response, Unanswered
from raftreg.errors import ConnectionLost, DeadlineExceeded
from raftreg.runtime.clock import ManualClock
from tests.client.rigs import babbles, drops, fails, hangs
from tests.dataplane.client.rigs import (
    EAGER,
    NOBODY,
    PLAIN,
    Handler,
    at_rest,
    breaks_off,
    client,
    falls_silent,
    running,
    says,
)

pytestmark = pytest.mark.usefixtures("virtual_time")

SPENT: Any = {**EAGER, "Budget": {"Ratio": 0.0, "PerSecondMin": 0.0}}


async def refused(mesh: MeshClient, method: str = "GET", **options: Any) -> MeshRefused:
    """Make a call to `api` that must be refused; return the exception."""
    with pytest.raises(MeshRefused) as caught:
        await mesh.request(method, "http://api/", **options)
    return caught.value


async def test_dead_instance() -> None:
    """No caller sees that one of two instances is gone, whatever it asks for."""
    async with running(says(1)) as api, client(api.address, NOBODY, settings=EAGER) as mesh:
        attempts = 0
        while attempts < 2:
            answer = await mesh.post("http://api/", json=1)
            assert (answer.ok, answer.instance) == (True, api.address)
            attempts = answer.attempts
        assert at_rest(mesh)


async def test_death_under_load() -> None:
    """Many calls are on an instance when it dies; none of their callers sees it."""
    dies = asyncio.Event()

    async def dying(request: web.Request) -> web.StreamResponse:
        await dies.wait()
        return await drops(request)

    async with running(dying) as one, running(says(1)) as two:
        mesh = client(one.address, two.address, settings={})
        async with mesh, asyncio.TaskGroup() as tasks:
            calls = [tasks.create_task(mesh.get("http://api/")) for _ in range(60)]
            await one.came.wait()
            await two.came.wait()
            dies.set()
            answers = [await call for call in calls]
        assert {answer.instance for answer in answers} == {two.address}
        assert len(one.requests) > 5
        assert at_rest(mesh)


@pytest.mark.parametrize("bad", [drops, babbles, breaks_off, fails(503, "not now")])
async def test_failing_instance(bad: Handler) -> None:
    """A request is retried at another instance if that is safe, even after a failed body."""
    async with running(bad) as one, running(says(1)) as two:
        mesh = client(one.address, two.address, settings=EAGER)
        async with mesh:
            while not one.requests:
                answer = await mesh.get("http://api/")
        assert (answer.ok, answer.attempts, answer.instance) == (True, 2, two.address)
        assert at_rest(mesh)


@pytest.mark.parametrize("bad", [drops, babbles, breaks_off])
async def test_unsafe_request(bad: Handler) -> None:
    """A POST that may have taken effect is not sent again, and its error says so."""
    async with running(bad) as api, client(api.address, settings=EAGER) as mesh:
        error = await refused(mesh, "POST")
        assert isinstance(error, Unanswered)
        assert (error.reason, error.status, error.attempts) == (Reason.UPSTREAM_FAILED, 502, 1)
        assert not error.definite
        assert api.address in error.message
        assert "\n" not in error.message
        assert len(api.requests) == 1


async def test_nobody_answers() -> None:
    """If no instance accepts connections, the error says so, and nothing took effect."""
    async with client(NOBODY, settings=EAGER) as mesh:
        error = await refused(mesh, "POST")
        assert not isinstance(error, Unanswered)
        assert error.attempts == 3
        assert "no answer in 3 attempts: no connection could be made" in error.message
        assert f"{NOBODY}: connection refused" in error.message


@pytest.mark.parametrize("silent", [hangs, falls_silent])
async def test_hanging_instance(silent: Handler) -> None:
    """A call is over when its time is up, not when the instance likes."""
    async with running(silent) as api, client(api.address) as mesh:
        error = await refused(mesh, timeout_s=0.05)
        assert isinstance(error, Unanswered)
        assert (error.reason, error.status) == (Reason.DEADLINE, 504)
        assert at_rest(mesh)


async def test_slow_attempt() -> None:
    """An attempt has its own time: then another instance is asked, within the call's."""
    settings = {**EAGER, "Timeouts": {"PerTry": "300ms"}}
    async with running(hangs) as one, running(says(1)) as two:
        mesh = client(one.address, two.address, settings=settings)
        async with mesh:
            while not one.requests:
                answer = await mesh.get("http://api/")
        assert (answer.ok, answer.attempts, answer.instance) == (True, 2, two.address)


async def test_budget() -> None:
    """Repeats end where they would become the load."""
    async with running(fails(503, "no")) as api, client(api.address, settings=SPENT) as mesh:
        answers = [await mesh.get("http://api/") for _ in range(5)]
        assert [answer.status for answer in answers] == [503] * 5
        assert len(api.requests) == 5


async def test_breaker() -> None:
    """After failures in a row calls are refused at once; when the service heals, so does it."""
    clock = ManualClock()
    settings = {**PLAIN, "Breaker": {"ConsecutiveFailuresMax": 3, "Open": "5s", "TrialsMax": 1}}
    script = (*[fails(500, "no")] * 3, says(1))
    async with running(*script) as api, client(api.address, settings=settings, clock=clock) as mesh:
        for _ in range(3):
            assert (await mesh.get("http://api/")).status == 500
        error = await refused(mesh)
        assert (error.reason, error.attempts) == (Reason.CIRCUIT_OPEN, 0)
        assert 0 < error.retry_after_s <= 10
        assert "the circuit breaker of api is open" in error.message
        clock.advance(error.retry_after_s + 0.001)
        assert (await mesh.get("http://api/")).ok
        assert (await mesh.get("http://api/")).ok
        assert len(api.requests) == 5


async def test_bulkhead() -> None:
    """So many calls at one time, so many wait, and the others are refused at once."""
    settings = {**PLAIN, "Bulkhead": {"ConcurrentMax": 1, "QueueMax": 1, "WaitMax": "30s"}}
    go = asyncio.Event()

    async def waits(request: Any) -> Any:
        await go.wait()
        return await says(1)(request)

    async with running(waits) as api, running(says(1)) as other:
        mesh = client(api.address, settings=settings, others={"other": other.address})
        async with mesh, asyncio.TaskGroup() as tasks:
            calls = [tasks.create_task(mesh.get("http://api/"))]
            await api.came.wait()
            calls.append(tasks.create_task(mesh.get("http://api/")))
            await asyncio.sleep(0)
            error = await refused(mesh)
            assert (error.reason, error.detail) == (Reason.OVERLOAD, "queue-full")
            assert (await mesh.get("http://other/")).ok
            go.set()
            assert all([(await call).ok for call in calls])
            assert at_rest(mesh)


async def test_substitutes() -> None:
    """The last good answer, then a fixed one; both are marked."""
    settings = {
        **PLAIN,
        "Fallback": {"Steps": [{"LastGood": {}}, {"Answer": {"Status": 203, "Body": "[]"}}]},
    }
    script = (says([1]), fails(503, "no"))
    async with running(*script) as api, client(api.address, settings=settings) as mesh:

        async def get(path: str) -> Response:
            return await mesh.get(f"http://api{path}")

        good, last, fixed = await get("/a"), await get("/a"), await get("/b")
        assert good.instead_of is None
        assert (await last.json(), last.headers["x-raftreg-fallback"]) == ([1], "last-good")
        assert last.instead_of is Reason.UPSTREAM_FAILED
        assert (fixed.status, await fixed.json(), fixed.instance) == (203, [], "")
        async with mesh.stream("GET", "http://api/b") as answer:
            assert [chunk async for chunk in answer.chunks()] == [b"[]"]


async def test_faults() -> None:
    """Faults on purpose meet programs like others."""
    async with running(says("x" * 1000)) as api:

        def meeting(**kind: Any) -> MeshClient:
            until = datetime.now(UTC) + timedelta(hours=1)
            fault = {"Until": until.isoformat(), **kind}
            return client(api.address, settings={**PLAIN, "Faults": [fault]})

        async with meeting(Abort={"Status": 418}) as mesh:
            error = await refused(mesh)
            assert (error.reason, error.status) == (Reason.FAULT, 418)
        async with meeting(Delay={"Delay": "1ms"}) as mesh:
            assert (await mesh.get("http://api/")).ok
        async with meeting(Bandwidth={"BytesPerSecond": 10}) as mesh:
            with pytest.raises(DeadlineExceeded, match="in the middle"):
                await mesh.get("http://api/", timeout_s=2.0)
            assert at_rest(mesh)


@pytest.mark.parametrize(
    ("bad", "error"), [(breaks_off, ConnectionLost), (falls_silent, DeadlineExceeded)]
)
async def test_stream_breaks(bad: Handler, error: type[Exception]) -> None:
    """A caller that streams a response gets an error when the response is incomplete."""
    async with running(bad) as api, client(api.address) as mesh:
        got = bytearray()

        async def read() -> None:
            async with mesh.stream("GET", "http://api/", timeout_s=2.0) as answer:
                async for chunk in answer.chunks():
                    got.extend(chunk)

        with pytest.raises(error):
            await read()
        assert got == b"a beginning"
        assert at_rest(mesh)
