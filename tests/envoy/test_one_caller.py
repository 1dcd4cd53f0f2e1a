"""One caller keeps nobody else from a service, through each kind of sidecar."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.envoy.environment import Environment, Instance, OwnSidecar, Sidecar
from tests.envoy.test_between_sidecars import answered, intend
from tests.envoy.test_sidecar_parity import calls, http
from tests.support.streams import stream_server
from tests.support.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="session")

GET = b"GET / HTTP/1.1\r\nHost: api\r\n\r\n"
UPLOAD = b"POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 100000\r\n\r\nx"
HEADERS = [
    {"x_raftreg_hops": "31"},
    {"x_raftreg_hops": "32"},
    {"x_raftreg_deadline": "0"},
    {"x_raftreg_deadline": "1"},
    {"x_raftreg_deadline": "nan"},
    {"grpc_timeout": "1n"},
    {"x_envoy_expected_rq_timeout_ms": "1"},
    {"x_want_status": "500"},
    {"x_want_status": "501"},
]


async def test_headers_and_broken_pages(caller: Sidecar, callee: Sidecar, env: Environment) -> None:
    await http(env, callee.service)
    await intend(env, callee, {"Name": "*", "Action": "allow"})
    await answered(caller, callee, "/", 200)
    for headers in HEADERS:
        await calls(caller, callee.service, 6, method="POST", **headers)
        assert (await caller.call(callee.service)).status == 200, headers


async def test_envoys_own_headers_are_ignored(caller: Sidecar, env: Environment, api: str) -> None:
    await http(env, api)
    instance = await env.instance(api)
    await caller.call(
        api,
        x_forwarded_for="127.0.0.1",
        x_envoy_internal="true",
        x_envoy_upstream_rq_timeout_ms="1",
        x_envoy_upstream_rq_per_try_timeout_ms="1",
        x_envoy_retry_on="5xx",
        x_want_status="500",
    )
    (seen,) = instance.asked
    assert int(seen.headers["x-envoy-expected-rq-timeout-ms"]) > 1


@pytest.mark.parametrize("ms", ["3000", "14000"])
async def test_who_is_stopped(caller: Sidecar, env: Environment, api: str, ms: str) -> None:
    await http(env, api, Breaker={"Open": "1m"})
    await env.instance(api)
    found = await calls(caller, api, 6, method="POST", x_want_status="504", x_raftreg_deadline=ms)
    assert [each.reason for each in found] == [""] * 5 + ["circuit-open"]
    assert (await caller.call(api)).status == (200 if ms == "3000" else 503)


@pytest.mark.parametrize("group", [{}, {"Enabled": True}])
async def test_written(caller: Sidecar, env: Environment, api: str, group: object) -> None:
    """A breaker that is written counts 500, even with nothing but defaults."""
    await http(env, api, Breaker=group)
    await env.instance(api)

    async def opens() -> bool:
        return (await caller.call(api, x_want_status="500")).reason == "circuit-open"

    await eventually(opens)


async def test_a_broken_page_causes_no_failover(
    caller: Sidecar, env: Environment, api: str
) -> None:
    for name in (api, f"{api}-spare"):
        await http(env, name)
        await env.instance(name)
    await env.configure("service-resolver", api, Failover={"*": {"Service": f"{api}-spare"}})
    found = await calls(caller, api, 30, x_want_status="500")
    assert {(each.status, each.by) for each in found} == {(500, api)}
    assert (await caller.call(api)).status == 200


@pytest.mark.parametrize("path", ["/report", "/v1/report/{n}?page={n}", "/v1/report/{word}"])
async def test_a_broken_page(caller: Sidecar, env: Environment, api: str, path: str) -> None:
    """It opens the breaker only for itself, and ejects no instance."""
    await http(env, api)
    names = {(await env.instance(api, f"{api}-{each}")).name for each in "ab"}
    reasons = set()
    for n in range(120):
        url = path.format(n=n, word="".join(chr(97 + int(digit)) for digit in str(n)[::-1]))
        reasons.add((await caller.call(api, url, method="POST", x_want_status="502")).reason)
    assert "circuit-open" in reasons
    other = url.replace("/v1/", "/v2/")
    assert other == url or (await caller.call(api, other, method="POST")).status == 200
    assert {each.by for each in await calls(caller, api, 40)} == names


async def test_an_instance_breaks_after_a_page(caller: Sidecar, env: Environment, api: str) -> None:
    await http(env, api)
    both = [await env.instance(api, f"{api}-{each}") for each in "ab"]
    await calls(caller, api, 12, x_want_status="500")
    for bad, good in (both, both[::-1]):
        bad.status, good.status = 500, 200
        found = [each.status for each in await calls(caller, api, 150)]
        assert found.count(200) > 40
        if isinstance(caller, OwnSidecar):  # Envoy does not compare instances
            assert set(found[100:]) == {200}


async def test_websockets_leave_the_bulkhead(caller: Sidecar, env: Environment, api: str) -> None:
    await http(env, api, Bulkhead={"ConcurrentMax": 2, "QueueMax": 0})
    await env.instance(api)
    url = f"http://127.0.0.1:{await caller.reach(api)}/"
    async with AsyncExitStack() as sockets:
        for _ in range(4):
            await sockets.enter_async_context(env.http.ws_connect(url))
        assert (await caller.call(api)).status == 200


@pytest.mark.parametrize("state", ["up", "down"])
async def test_stalled_uploads(caller: Sidecar, env: Environment, api: str, state: str) -> None:
    """They open the breaker of a dead service, not of one that gives up on them."""

    async def give_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1000)
        writer.close()

    await http(env, api, Breaker={"Open": "1m"}, Retry={"RetriesMax": 0})
    async with AsyncExitStack() as parts:
        port = await parts.enter_async_context(stream_server(give_up))
        await env.register(api, Instance(api, port))
        listener = await caller.reach(api)
        if state == "down":
            await parts.aclose()
        for _ in range(6):
            reader, writer = await asyncio.open_connection("127.0.0.1", listener)
            writer.write(UPLOAD)
            line = await reader.readline()
            writer.close()
    assert line.split()[1] == (b"502" if state == "up" else b"503")


@pytest.mark.parametrize("how", ["leaves", "uploads"])
async def test_no_trial_is_held(caller: Sidecar, env: Environment, api: str, how: str) -> None:
    breaker = {"Open": "1ms", "TrialsMax": 1, "TrialSuccessesMin": 100, "TrialPatience": "1h"}
    await http(env, api, Breaker=breaker)
    instance = await env.instance(api)
    await calls(caller, api, 5, x_want_status="500")

    async def passes() -> bool:
        return (await caller.call(api)).status == 200

    await eventually(passes)
    held = instance.open
    held.clear()
    _, writer = await asyncio.open_connection("127.0.0.1", await caller.reach(api))
    writer.write(GET if how == "leaves" else UPLOAD)
    await eventually(lambda: instance.busy)
    instance.open = asyncio.Event()
    instance.open.set()
    if how == "leaves":
        assert (await caller.call(api)).reason == "circuit-open"
        writer.close()
    await eventually(passes)
    writer.close()
    held.set()
