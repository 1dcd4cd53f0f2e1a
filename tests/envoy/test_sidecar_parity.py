"""Behaviour of calls, the same through each kind of sidecar."""

import asyncio
from collections import Counter
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
import pytest_asyncio

from tests.envoy.environment import SIDECARS, Answer, Environment, EnvoySidecar, Instance, Sidecar
from tests.envoy.traffic import REQUESTS, RESPONSES, SERVICE
from tests.envoy.wire import Exchange, Outcome, Server
from tests.support.ports import free_port
from tests.support.streams import stream_server
from tests.support.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="session")

#: What a route asks of a request, and requests that have it (or not).
CONDITIONS: list[tuple[dict[str, Any], dict[str, Any], bool]] = [
    ({"PathExact": "/a b"}, {"path": "/a%20b"}, True),
    ({"PathExact": "/a"}, {"path": "/a/"}, False),
    ({"PathExact": "/A", "CaseInsensitive": True}, {"path": "/a"}, True),
    ({"PathPrefix": "/a"}, {"path": "/a/b?c=1"}, True),
    ({"PathRegex": "/[0-9]+"}, {"path": "/12?x"}, True),
    ({"PathRegex": "/[0-9]+"}, {"path": "/12/x"}, False),
    ({"Methods": ["PUT", "POST"]}, {"method": "PUT"}, True),
    ({"Methods": ["PUT", "POST"]}, {"method": "GET"}, False),
    ({"Header": [{"Name": "x-a", "Exact": "b"}]}, {"x_a": "b"}, True),
    ({"Header": [{"Name": "x-a", "Exact": "b"}]}, {}, False),
    ({"Header": [{"Name": "x-a", "Exact": "b", "Invert": True}]}, {"x_a": "c"}, True),
    ({"Header": [{"Name": "x-a", "Exact": "b", "Invert": True}]}, {}, False),
    ({"Header": [{"Name": "x-a", "Present": True, "Invert": True}]}, {}, True),
    ({"Header": [{"Name": "x-a", "Prefix": "B", "IgnoreCase": True}]}, {"x_a": "bc"}, True),
    ({"Header": [{"Name": "x-a", "Suffix": "b"}]}, {"x_a": "cb"}, True),
    ({"Header": [{"Name": "x-a", "Contains": "b"}]}, {"x_a": "abc"}, True),
    ({"Header": [{"Name": "x-a", "Regex": "b"}]}, {"x_a": "abc"}, False),
    ({"QueryParam": [{"Name": "q", "Exact": "1"}]}, {"path": "/?q=1"}, True),
    ({"QueryParam": [{"Name": "q", "Regex": "1+"}]}, {"path": "/?q=12"}, False),
    ({"QueryParam": [{"Name": "q", "Present": True}]}, {"path": "/?q"}, True),
]


async def test_routes_go_by_what_a_request_says(
    caller: Sidecar, env: Environment, api: str
) -> None:
    """Path, method, headers and query lead to another service, as the entries say."""
    await env.instance(api)
    other = await env.instance(f"{api}-other")
    routes = []
    for at, (match, _, _) in enumerate(CONDITIONS):
        case = {"Name": "x-case", "Exact": str(at)}
        http = {**match, "Header": [case, *match.get("Header", ())]}
        routes.append({"Match": {"HTTP": http}, "Destination": {"Service": other.name}})
    for name in (api, other.name):
        await env.configure("service-defaults", name, Protocol="http")
    await env.configure("service-router", api, Routes=routes)
    await caller.reach(api)
    found = [
        (match, asked, (await caller.call(api, **asked, x_case=str(at))).by == other.name)
        for at, (match, asked, _) in enumerate(CONDITIONS)
    ]
    assert found == CONDITIONS


async def http(env: Environment, name: str, **block: Any) -> None:
    """Return the defaults of a service that speaks HTTP."""
    await env.configure("service-defaults", name, Protocol="http", Raftreg=block)


async def calls(caller: Sidecar, api: str, count: int, **asked: Any) -> list[Answer]:
    """Send several calls, one after the other."""
    return [await caller.call(api, **asked) for _ in range(count)]


async def test_calls_are_shared_by_weight(caller: Sidecar, env: Environment, api: str) -> None:
    """A splitter sends a part to the other version, and a change holds at once and for all."""
    await http(env, api)
    for version in ("1", "2"):
        await env.instance(api, f"{api}-{version}", Meta={"version": version})
    subsets = {f"v{each}": {"Filter": f"Service.Meta.version == {each}"} for each in (1, 2)}
    await env.configure("service-resolver", api, Subsets=subsets)

    async def split(share: int) -> Counter[str]:
        legs = [
            {"Weight": 100 - share, "ServiceSubset": "v1"},
            {
                "Weight": share,
                "ServiceSubset": "v2",
                "ResponseHeaders": {"Set": {"x-leg": "50%"}},
            },
        ]
        await env.configure("service-splitter", api, Splits=legs)
        await caller.reach(api)
        return Counter(each.by for each in await calls(caller, api, 40))

    assert 5 < (await split(50))[f"{api}-2"] < 35
    assert (await caller.call(api, x_none="")).headers.get("x-leg") in (None, "50%")

    async def all_on_two() -> bool:
        return set(await split(100)) == {f"{api}-2"}

    await eventually(all_on_two)


async def test_headers_and_paths_are_changed_on_the_way(
    caller: Sidecar, env: Environment, api: str
) -> None:
    """A route puts another beginning before the path, and sets, adds and removes headers."""
    await http(env, api)
    instance = await env.instance(api)
    destination = {
        "PrefixRewrite": "/",
        "RequestHeaders": {"Set": {"x-set": "50%"}, "Remove": ["x-gone"]},
        "ResponseHeaders": {"Add": {"x-added": "1"}, "Remove": ["x-by"]},
    }
    match = {"HTTP": {"PathPrefix": "/old/"}}
    await env.configure(
        "service-router", api, Routes=[{"Match": match, "Destination": destination}]
    )
    found = await caller.call(api, "/old/a%2Fb?c", x_set="0", x_gone="1")
    assert (found.body, found.headers.get("x-added"), found.by) == ("/a%2Fb?c", "1", "")
    seen = instance.asked[-1].headers
    assert (seen.getall("x-set"), "x-gone" in seen) == (["50%"], False)


async def test_a_failure_is_repeated_elsewhere_if_that_is_safe(
    caller: Sidecar, env: Environment, api: str
) -> None:
    """A GET that fails at one instance is answered by the other; a POST is sent once."""
    await http(env, api, Breaker={"Enabled": False}, Outlier={"Enabled": False})
    good = await env.instance(api, f"{api}-good")
    bad = await env.instance(api, f"{api}-bad")
    bad.status = 503
    assert {each.by for each in await calls(caller, api, 20)} == {good.name}
    assert bad.asked
    before = len(bad.asked) + len(good.asked)
    posted = await calls(caller, api, 20, method="POST")
    assert {each.status for each in posted} == {200, 503}
    assert len(bad.asked) + len(good.asked) == before + 20


async def test_an_unreached_instance_costs_nobody_a_call(
    caller: Sidecar, env: Environment, api: str
) -> None:
    """If a connection fails, even a POST goes to the other instance."""
    await http(env, api, Breaker={"Enabled": False}, Outlier={"Enabled": False})
    await env.instance(api, f"{api}-good")
    await env.register(api, Instance(f"{api}-gone", port=1))
    posted = await calls(caller, api, 20, method="POST")
    assert {(each.status, each.by) for each in posted} == {(200, f"{api}-good")}


async def test_an_instance_that_fails_is_left_out(
    caller: Sidecar, env: Environment, api: str
) -> None:
    """After so many failures in a row no calls go there any more."""
    await http(
        env,
        api,
        Breaker={"Enabled": False},
        Outlier={"Consecutive5xx": 3, "BaseEjection": "1h", "MaxEjection": "1h"},
        Retry={"RetriesMax": 0},
    )
    await env.instance(api, f"{api}-good")
    bad = await env.instance(api, f"{api}-bad")
    bad.status = 500

    async def left_out() -> bool:
        before = len(bad.asked)
        await calls(caller, api, 20)
        return len(bad.asked) == before

    await eventually(left_out)
    assert len(bad.asked) >= 3


async def test_the_breaker_opens_and_closes(caller: Sidecar, env: Environment, api: str) -> None:
    """A service that fails is not called for a while; then a few calls find that it is well."""
    await http(
        env,
        api,
        Breaker={"ConsecutiveFailuresMax": 4, "Open": "5s", "TrialSuccessesMin": 2},
        Outlier={"Enabled": False},
        Retry={"RetriesMax": 0},
    )
    instance = await env.instance(api)
    instance.status = 500
    found = await calls(caller, api, 8)
    assert [each.status for each in found] == [500] * 4 + [503] * 4
    assert {each.reason for each in found[4:]} == {"circuit-open"}
    assert len(instance.asked) == 4
    instance.status = 200

    async def well() -> bool:
        return (await caller.call(api)).status == 200

    await eventually(well)
    assert {each.status for each in await calls(caller, api, 5)} == {200}


async def test_no_more_calls_than_allowed(caller: Sidecar, env: Environment, api: str) -> None:
    """Further calls to a slow service are refused at once, with the reason."""
    await http(env, api, Bulkhead={"ConcurrentMax": 2, "QueueMax": 0}, Retry={"RetriesMax": 0})
    instance = await env.instance(api)
    await caller.reach(api)
    instance.open.clear()
    async with asyncio.TaskGroup() as tasks:
        under_way = [tasks.create_task(caller.call(api)) for _ in range(8)]

        async def two_held() -> bool:
            return instance.busy == 2 and sum(each.done() for each in under_way) == 6

        await eventually(two_held)
        instance.open.set()
    found = Counter((each.result().status, each.result().reason) for each in under_way)
    assert found == {(200, ""): 2, (503, "overload"): 6}
    assert instance.busy_max == 2


@pytest.mark.parametrize(
    ("caller", "limit"),
    [("own", "Request"), ("envoy", "Request"), ("envoy", "Idle")],
    indirect=["caller"],
)
async def test_calls_end_in_their_time(
    caller: Sidecar, env: Environment, api: str, limit: str
) -> None:
    """A service that does not answer is given up on."""
    await http(env, api, Timeouts={limit: "100ms"}, Retry={"RetriesMax": 0})
    instance = await env.instance(api)
    instance.open.clear()
    found = await caller.call(api)
    instance.open.set()
    assert (found.status, found.reason) == (504, "deadline-exceeded")


async def test_others_stand_in(caller: Sidecar, env: Environment, api: str) -> None:
    """While a service has no healthy instance, calls go to the one that stands in for it."""
    spare = f"{api}-spare"
    await http(env, api)
    await http(env, spare)
    await env.configure("service-resolver", api, Failover={"*": {"Service": spare}})
    check = {"CheckID": f"{api}-ttl", "TTL": "1h", "Status": "passing"}
    await env.instance(api, Check=check)
    await env.instance(spare)
    assert {each.by for each in await calls(caller, api, 5)} == {api}
    for verb, expected in (("fail", spare), ("pass", api)):
        await env.ask("PUT", f"/v1/agent/check/{verb}/{api}-ttl")

        async def moved(expected: str = expected) -> bool:
            return {each.by for each in await calls(caller, api, 3)} == {expected}

        await eventually(moved)


def unix_time(later_s: float) -> str:
    """Format a time as in configuration entries."""
    return (datetime.now(UTC) + timedelta(seconds=later_s)).isoformat(timespec="seconds")


async def test_faults_on_purpose(caller: Sidecar, env: Environment, api: str) -> None:
    """Calls that match a rule are refused or delayed until the rule ends."""
    until_then, past = unix_time(3600), unix_time(-1)
    faults = [
        {
            "Until": until_then,
            "Abort": {"Status": 403},
            "Headers": {"x-abort": "1"},
            "Sources": [caller.service.upper()],
        },
        {"Until": until_then, "Blackhole": {"Hold": "50ms"}, "Headers": {"x-lose": ""}},
        {"Until": past, "Abort": {"Status": 418}},
    ]
    await http(env, api, Faults=faults, Timeouts={"Request": "30s"})
    instance = await env.instance(api)
    found = await caller.call(api, x_abort="1")
    assert (found.status, found.reason) == (403, "injected-fault")
    assert (await caller.call(api)).status == 200
    assert len(instance.asked) == 1


async def test_so_many_calls_a_second(caller: Sidecar, env: Environment, api: str) -> None:
    """Calls above the rate are refused, with the reason."""
    await http(env, api, RateLimit={"Rate": {"PerSecond": 0.001, "Burst": 3}})
    await env.instance(api)
    found = [(each.status, each.reason) for each in await calls(caller, api, 5)]
    assert found == [(200, "")] * 3 + [(429, "rate-limit")] * 2


async def test_plain_tcp(caller: Sidecar, env: Environment, api: str) -> None:
    """A service that speaks no HTTP gets the bytes as they come."""
    instance = await env.instance(api)
    assert (await caller.call(api, "/x")).body == "/x"
    assert "x-request-id" not in instance.asked[0].headers


async def test_tcp_skips_a_dead_instance(caller: Sidecar, env: Environment, api: str) -> None:
    """Open connections make the dead instance look least loaded."""
    await env.register(api, Instance(f"{api}-dead", free_port()))
    await env.instance(api)
    port = await caller.reach(api)
    with ExitStack() as opened:
        for _ in range(20):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            opened.callback(writer.close)
            writer.write(b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\n")
            assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"


async def test_changes_cost_no_call(caller: Sidecar, env: Environment, api: str) -> None:
    """While routes move to services that were not there before, and back, all is answered."""
    await http(env, api)
    await env.instance(api)
    assert (await caller.call(api)).by == api
    seen: list[Answer] = []
    for number in range(4):
        other = f"{api}-{number}"
        await env.instance(other)
        await http(env, other)
        for service in (other, api):
            redirect = {"Redirect": {"Service": other}} if service == other else {}
            await env.configure("service-resolver", api, **redirect)
            while not seen or seen[-1].by != service:
                seen.append(await caller.call(api))
    assert {each.status for each in seen} == {200}


async def test_like_calls_go_to_one_instance(caller: Sidecar, env: Environment, api: str) -> None:
    """By the hash of a header each caller has its own instance, and all of them have callers."""
    await http(env, api)
    balancer = {
        "Policy": "maglev",
        "HashPolicies": [{"Field": "header", "FieldValue": "x-user"}],
    }
    await env.configure("service-resolver", api, LoadBalancer=balancer)
    for number in range(3):
        await env.instance(api, f"{api}-{number}")
    known: set[str] = set()
    while len(known) < 3:  # until the sidecar knows all instances
        known = {(await caller.call(api, x_user=str(at))).by for at in range(20)}
    chosen = [{each.by for each in await calls(caller, api, 3, x_user=str(at))} for at in range(20)]
    assert {len(each) for each in chosen} == {1}
    assert set.union(*chosen) == known


async def test_instances_may_be_known_by_name(caller: Sidecar, env: Environment, api: str) -> None:
    """An address that is a name is looked up."""
    await http(env, api)
    await env.instance(api, Address="localhost")
    assert (await caller.call(api)).by == api


async def test_websockets_pass(caller: Sidecar, env: Environment, api: str) -> None:
    """An upgrade is handed through, and what is sent after it."""
    await http(env, api)
    await env.instance(api)
    port = await caller.reach(api)
    async with env.http.ws_connect(f"http://127.0.0.1:{port}/") as socket:
        await socket.send_str("hello")
        assert await socket.receive_str() == f"{api}: hello"


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def server(shared: dict[str, Sidecar]) -> Server:
    """Run a server as `wire-plain`, and behind each kind of sidecar as `wire-KIND`."""
    env, made = shared["own"].environment, Server()
    made.port = await env.parts.enter_async_context(stream_server(made.serve))
    off = {"Enabled": False}
    for kind in ("plain", *SIDECARS):
        await http(env, f"wire-{kind}", Breaker=off, Outlier=off, Retry={"RetriesMax": 0})
    await env.register("wire-plain", Instance("wire-plain", made.port))
    for kind, sidecar in SIDECARS.items():
        callee = sidecar(env, f"wire-{kind}")
        callee.behind.port = made.port
        callee.checks = [{"TTL": "1h", "Status": "passing"}]
        await callee.start()
    return made


@pytest.mark.parametrize("table", [REQUESTS, RESPONSES], ids=["requests", "responses"])
@pytest.mark.parametrize("behind", ["plain", *SIDECARS])
async def test_traffic(
    caller: Sidecar, server: Server, behind: str, table: dict[str, Exchange]
) -> None:
    """Each row has its outcome, to an instance without a sidecar and through a second sidecar.

    Sidecars of two kinds may give the outcome of either.
    """
    service = f"wire-{behind}"
    port = await caller.reach(service)

    async def is_ready() -> bool:
        return await server.exchange(port, Exchange()) == Outcome() and (
            behind == "plain" or "x-raftreg-source-datacenter" in map(str.lower, server.received)
        )

    await eventually(is_ready)
    kinds = {"envoy" if isinstance(caller, EnvoySidecar) else "own", behind} - {"plain"}
    wrong = {}
    for name, row in table.items():
        expected = {"own": row.outcome, "envoy": row.envoy or row.outcome}
        found = await server.exchange(port, row)
        changed = {key: SERVICE if it == service else it for key, it in found.changed.items()}
        found = Outcome(found.status, found.reason, changed)
        if found not in [expected[kind] for kind in kinds]:
            wrong[name] = found
    assert wrong == {}
