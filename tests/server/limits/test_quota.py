"""A full store refuses what would grow it, at every route, and lets everything else go on."""

import asyncio
import base64
from itertools import count

import pytest
from msgspec.structs import replace

from raftreg.client import RegistryClient
from raftreg.config.processes import QUOTA_BYTES_DEFAULT
from raftreg.core import commands
from raftreg.core.commands import KVOp, KVVerb
from raftreg.core.snapshots.staging import RESTORE_BYTES_MAX
from raftreg.errors import StoreFull
from raftreg.runtime.clock import SystemClock
from raftreg.server.cluster.disks import DiskReport, of_majority
from tests.server.access_rig import by, token, turn_on
from tests.server.conftest import running
from tests.support.waiting import eventually

QUOTA_BYTES = 1 << 20
VALUE = bytes(100_000)
SESSION = "session of the fixture"
SERVICE = {"node": "n1", "id": "web", "name": "web", "port": 80}


@pytest.fixture(params=[True, False], ids=["fast", "framework"])
async def small(request):
    """A server with a small quota."""
    async with running(SystemClock(), fast_path=request.param, quota_bytes=QUOTA_BYTES) as api:
        await eventually(api.server.context.feed.epoch)
        yield api


@pytest.fixture
async def full(small):
    """The same with rows of all kinds, and far more data than its quota, as after a restore."""
    await small.json("PUT", "/v1/internal/node-sync", json=sync(checks=[check("passing", "")]))
    await small.json("PUT", "/v1/kv/k", data=b"12")
    await small.json("PUT", "/v1/config", json=defaults("web", "http"))
    await small.json("PUT", INTENTION + "web", json={"Action": "allow"})
    small.session = (await small.json("PUT", "/v1/session/create", json={"Node": "n1"}))["ID"]
    for number in range(30):
        op = KVOp(verb=KVVerb.SET, key=f"old/{number}", value=VALUE)
        await small.replica.propose(commands.encode(op))
    return small


INTENTION = "/v1/connect/intentions/exact?destination=db&source="


def sync(**fields):
    """Return a sync of the host n1."""
    node = {"name": "n1", "address": "10.0.0.1"}
    return {"type": "node-sync", "node": node, "services": [SERVICE], **fields}


def check(status, output, check_id="c"):
    """Return a check for `sync`."""
    row = {"node": "n1", "check_id": check_id, "name": "c", "service_id": "web"}
    return row | {"status": status, "output": output}


def defaults(name, protocol):
    """Return a configuration entry."""
    return {"Kind": "service-defaults", "Name": name, "Protocol": protocol}


def kv(verb, key, value=b""):
    """Return an operation of a transaction."""
    return {"KV": {"Verb": verb, "Key": key, "Value": base64.b64encode(value).decode()}}


async def send(api, method, path, body):
    """Send a request whose body is bytes or JSON."""
    given = {"data" if isinstance(body, bytes) else "json": body}
    return await api.ask(method, path.replace(SESSION, api.session), **given)


NODE = {"Node": "n1", "Address": "10.0.0.1"}
GROWING = [
    ("PUT", "/v1/kv/new", b""),
    ("PUT", "/v1/kv/k", b"123"),
    ("PUT", "/v1/kv/new?cas=0", b"1"),
    ("PUT", f"/v1/kv/new?acquire={SESSION}", b"1"),
    ("PUT", "/v1/txn", [kv("set", "new")]),
    ("PUT", "/v1/txn", [*[kv("delete", "k")] * 9, kv("set", "new", bytes(99))]),
    ("PUT", "/v1/txn", [{"Service": {"Verb": "set", "Node": "n1", "Service": {"Service": "db"}}}]),
    ("PUT", "/v1/catalog/register", NODE | {"Node": "n2"}),
    ("PUT", "/v1/catalog/register", NODE | {"Service": {"Service": "db"}}),
    ("PUT", "/v1/internal/node-sync", sync(services=[SERVICE | {"tags": ["v2"]}])),
    ("PUT", "/v1/internal/node-sync", sync(checks=[check("passing", "", "other")])),
    ("PUT", "/v1/session/create", {"Node": "n1"}),
    ("PUT", "/v1/config", defaults("db", "http")),
    ("PUT", INTENTION + "shop", {"Action": "allow"}),
    ("POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}}),
]
OTHERS = [
    ("GET", "/v1/kv/k", b""),
    ("PUT", "/v1/kv/k", b"21"),
    ("PUT", "/v1/kv/old/1", VALUE),
    ("PUT", f"/v1/kv/k?acquire={SESSION}", b"me"),
    ("PUT", f"/v1/kv/k?release={SESSION}", b""),
    ("PUT", f"/v1/session/renew/{SESSION}", b""),
    ("PUT", "/v1/txn", [kv("delete", "old/1"), kv("set", "moved", VALUE), kv("get", "k")]),
    ("PUT", "/v1/internal/node-sync", sync(checks=[check("critical", "x" * 4096)], full=True)),
    ("PUT", "/v1/internal/renew", {"nodes": [], "sessions": []}),
    ("PUT", "/v1/config", defaults("web", "grpc")),
    ("PUT", INTENTION + "web", {"Action": "deny"}),
    ("PUT", "/v1/event/fire/deploy", b"1"),
    ("PUT", "/v1/operator/autopilot/configuration", {"MaxTrailingLogs": 300}),
    ("PUT", f"/v1/session/destroy/{SESSION}", b""),
    ("DELETE", "/v1/config/service-defaults/web", b""),
    ("PUT", "/v1/catalog/deregister", {"Node": "n1"}),
    ("DELETE", "/v1/kv/k", b""),
]


async def test_writes_that_grow_a_full_store_are_refused(full):
    """Nothing is proposed. After a deletion the same requests succeed."""
    index = full.machine.state.index
    for request in GROWING:
        status, text, answer = await send(full, *request)
        assert (status, answer.headers.get("X-Raftreg-Error")) == (507, "store_full"), request
        assert "holds 2.9 MiB of its quota of 1.0 MiB" in text
        assert "raise quota_bytes" in text
    assert full.machine.state.index == index
    await full.json("DELETE", "/v1/kv/old/?recurse")
    assert {(await send(full, *request))[0] for request in GROWING} == {200}


async def test_everything_else_goes_on(full):
    """Also the ways out for an operator: tokens, backup and restore."""
    for request in OTHERS:
        status, text, _ = await send(full, *request)
        assert status == 200, (request[:2], text)
    async with full.http.get(full.url + "/v1/snapshot") as answer:
        await full.json("PUT", "/v1/snapshot", data=await answer.read())
    await turn_on(full)
    secret = await token(full, 'key_prefix "" { policy = "write" }')
    await full.json("DELETE", "/v1/kv/?recurse", **by(secret))
    await full.json("PUT", "/v1/kv/new", data=VALUE, **by(secret))


async def fill(api, path):
    """Write rows that get smaller and smaller, until the smallest one is refused."""
    numbers = count()
    for size in (100_000, 4_000, 0):
        while (await api.ask("PUT", path.format(next(numbers)), data=bytes(size)))[0] == 200:
            pass


async def test_keys_leave_room_for_locks_and_these_for_sessions_and_instances(small):
    await small.json("PUT", "/v1/internal/node-sync", json=sync())
    await fill(small, "/v1/kv/plain/{}")
    session = (await small.json("PUT", "/v1/session/create", json={"Node": "n1"}))["ID"]
    for path in (f"leader?acquire={session}", "pool/.lock?cas=0"):
        assert await small.json("PUT", f"/v1/kv/{path}", data=bytes(500)) is True
    lock = {"KV": {"Verb": "lock", "Key": "other", "Session": session}}
    assert (await small.ask("PUT", "/v1/txn", json=[lock, kv("set", "plain")]))[0] == 507
    await small.json("PUT", "/v1/txn", json=[lock])
    assert (await small.ask("PUT", f"/v1/kv/big?acquire={session}", data=bytes(20_000)))[0] == 507
    await fill(small, "/v1/kv/locked/{}?acquire=" + session)
    await small.json("PUT", "/v1/session/create", json={"Node": "n1"})
    await small.json("PUT", "/v1/internal/node-sync", json=sync(checks=[check("passing", "")]))


async def test_keys_above_a_lowered_quota_leave_a_limited_room_for_instances(small):
    await fill(small, "/v1/kv/plain/{}")
    small.server.context.quota.disk_bytes = 80_000
    for number in count():
        body = NODE | {"Service": {"Service": f"s{number}"}}
        if (await small.ask("PUT", "/v1/catalog/register", json=body))[0] != 200:
            break
    assert 8_000 < small.machine.state.catalog.size_bytes <= 10_000


async def test_the_server_with_the_least_memory_limits_the_quota(small, monkeypatch):
    """Also while it is down, or its reports lack the field, but not after its removal."""
    status, disks = small.replica.status(), small.server.cluster.disks
    other = replace(status.servers[0], id="other")
    with monkeypatch.context() as patch:
        larger = replace(status, servers=(*status.servers, other))
        patch.setattr(small.replica, "status", lambda: larger)
        disks._limit_store([DiskReport(server="other", memory_store_bytes_max=50_000)])
        disks._limit_store([DiskReport(server="other")])
        disks._limit_store([])
    code, text, _ = await small.ask("PUT", "/v1/kv/k", data=VALUE)
    assert (code, "more memory" in text) == (507, True)
    disks._limit_store([])
    await small.json("PUT", "/v1/kv/k", data=VALUE)


async def test_a_restore_without_the_permission_is_refused_before_its_body(small):
    """The body may be as large as the whole store."""
    await turn_on(small)
    reader, writer = await asyncio.open_connection("127.0.0.1", small.server.port)
    writer.write(b"PUT /v1/snapshot HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9999\r\n\r\n")
    assert await reader.readline() == b"HTTP/1.1 403 Forbidden\r\n"
    writer.close()


async def test_outputs_of_checks_grow_a_full_store_by_a_quarter(small):
    """They must not be a way around the quota."""
    rows = [check("passing", "", f"c{number}") for number in range(200)]
    await small.json("PUT", "/v1/internal/node-sync", json=sync(checks=rows))
    small.server.context.quota._setting_bytes = quota_bytes = small.machine.state.size_bytes
    statuses = [
        (await small.ask("PUT", "/v1/internal/node-sync", json=sync(checks=[row | long])))[0]
        for row in rows
        for long in [{"output": "x" * 1000}]
    ]
    assert statuses == sorted(statuses)
    assert 1.2 * quota_bytes < small.machine.state.size_bytes <= 1.25 * quota_bytes + 16


async def test_health_goes_on_after_the_restore_of_a_larger_store(full):
    """A server also meets such a store while it applies its log after a start."""
    async with full.http.get(full.url + "/v1/snapshot") as answer:
        archive = await answer.read()
    await full.json("DELETE", "/v1/kv/old/1?recurse")
    for output in ("x", "xx"):
        await full.json(
            "PUT", "/v1/internal/node-sync", json=sync(checks=[check("warning", output)])
        )
        await full.json("PUT", "/v1/snapshot", data=archive)


async def test_writes_in_flight_count(small, monkeypatch):
    """Many writes at the same time do not exceed the quota together."""
    propose, may_apply, waiting = small.replica.propose, asyncio.Event(), []

    async def slowly(*args, **options):
        waiting.append(None)
        await may_apply.wait()
        return await propose(*args, **options)

    monkeypatch.setattr(small.replica, "propose", slowly)
    async with asyncio.TaskGroup() as group:
        writes = [group.create_task(small.ask("PUT", f"/v1/kv/{n}", data=VALUE)) for n in range(40)]
        await eventually(lambda: len(waiting) + sum(each.done() for each in writes) == 40)
        may_apply.set()
    statuses = [each.result()[0] for each in writes]
    assert (statuses.count(200), statuses.count(507)) == (10, 30)
    assert small.machine.state.size_bytes <= QUOTA_BYTES
    await small.json("PUT", "/v1/kv/small", data=b"1")


async def test_the_client_does_not_repeat_a_refused_write(full, monkeypatch):
    """It raises an error of its own, which says that the write had no effect."""
    reserve, asked = full.server.context.quota.reserve, []
    monkeypatch.setattr(
        full.server.context.quota, "reserve", lambda *a: asked.append(a) or reserve(*a)
    )
    async with RegistryClient([full.url]) as client:
        with pytest.raises(StoreFull, match="the store is full") as raised:
            await client.kv.put("new", b"1")
    assert (len(asked), raised.value.may_have_taken_effect) == (1, False)


async def test_size_and_quota_are_reported(small):
    """A small disk lowers the quota, and changes the remedy."""
    await small.json("PUT", "/v1/kv/k", data=VALUE)
    small.server.cluster.disks._limit_store([DiskReport(server="6a3f", store_bytes_max=150_000)])
    size_bytes = small.machine.state.size_bytes
    (server,) = (await small.json("GET", "/v1/operator/autopilot/health"))["Servers"]
    assert (server["StoreBytes"], server["QuotaBytes"]) == (size_bytes, 150_000)
    assert server["QuotaByDisk"]
    metric = small.server.parts.registry.get_sample_value
    assert metric("raftreg_store_bytes") == size_bytes
    assert metric("raftreg_store_quota_bytes") == 150_000
    status, text, _ = await small.ask("PUT", "/v1/kv/other", data=VALUE)
    assert (status, "make room on the servers' disks" in text) == (507, True)


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [([5], 5), ([5, 9], 5), ([1, 9, 5], 5), ([1, None, None], None), ([1, 2, 3, 4, None], 3)],
)
def test_the_disks_of_a_majority_decide(sizes, expected):
    """One full disk of three must not refuse the writes of all."""
    assert of_majority(sizes) == expected


def test_a_full_store_can_be_restored():
    """With a margin for everything that exceeds the quota."""
    assert 2 * QUOTA_BYTES_DEFAULT <= RESTORE_BYTES_MAX


async def test_old_versions_of_entries_give_way(small):
    state = small.machine.state
    empty_bytes = state.size_bytes
    for batch in range(12):
        entries = [defaults(f"s{batch}-{number}", "http") for number in range(100)]
        names = [{"Kind": each["Kind"], "Name": each["Name"]} for each in entries]
        for verb, bodies in (("Write", entries), ("Delete", names)):
            operations = [{verb: each} for each in bodies]
            await small.json("PUT", "/v1/mesh/config", json={"Operations": operations})
    assert state.size_bytes == empty_bytes
    await eventually(lambda: state.config_history.former_bytes <= QUOTA_BYTES / 8)
    assert len(state.config_history.versions(("service-defaults", "s11-99"), None)) == 2
