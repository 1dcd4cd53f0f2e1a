"""DNS names of other datacenters at an agent."""

import asyncio

import msgspec

from raftreg.dns import responder
from raftreg.dns.answer import Answerer
from tests.agent.datacenters.conftest import READS
from tests.server.access_rig import put_policy
from tests.server.datacenters.leaderless import lose_leader
from tests.support.waiting import LIMIT_S, eventually

AT_N1 = "1 1 0 n1.node.east.consul. n1.node.east.consul.=10.0.0.1"


async def test_all_forms_of_names(pair, host):
    west, east = pair
    await west.add("n1", "api", Address="10.9.9.9")
    db = {"Service": "DB", "Tags": ["v1"], "Address": "10.0.0.2", "Connect": {"Native": True}}
    await east.add("n1", "", Service=db)
    for name, expected in {
        "v1.db.service.east": "10.0.0.2",
        "v2.db.service.east": "NXDOMAIN",
        "db.connect.east": "10.0.0.2",
        "API.service.EAST": "10.0.0.1",
        "api.service.default.ns.east.dc": "10.0.0.1",
        "n1.node.east": "10.0.0.1",
        "0a000007.addr.east": "10.0.0.7",
        "api.service.west": "10.9.9.9",
        "api.service.dc1": "10.9.9.9",
        "api.service.north": "NXDOMAIN",
        "none.service.east": "NXDOMAIN",
        "api.ingress.east": "NXDOMAIN",
        "api.virtual.east": "NOERROR",
        "service.east": "NOERROR",
        "east": "NOERROR",
    }.items():
        await host.sees(name, expected)
    assert await host.dig("_api._tcp.east", "SRV") == AT_N1
    assert "0a000002.addr.east.consul.=10.0.0.2" in await host.dig("_db._v1.service.east", "SRV")
    assert "n1.node.west.consul.=10.9.9.9" in await host.dig("api.service.west", "SRV")


async def test_host_names_belong_to_the_datacenter_of_their_row(pair, host):
    west, east = pair
    await west.add("n1", "api", Address="10.9.9.9")
    await west.add("n2", "far", Address="api.service.east.consul")
    for name, address in {"a": "service", "b": "service.dc1", "c": "service.west"}.items():
        await east.add(name, name, Address=f"api.{address}.consul")
    for name in ("a.service.east", "b.service.east", "a.node.east", "far.service"):
        await host.sees(name, "api.service.east.consul. 10.0.0.1")
    await host.sees("c.service.east", "api.service.west.consul. 10.9.9.9")


async def test_cached_answers_follow_rows_rights_and_removal(pair, host, monkeypatch):
    west, east = pair
    for _ in range(2):
        await host.sees("api.service.east", "10.0.0.1")
    with monkeypatch.context() as patch:
        patch.setattr(Answerer, "answer", None)
        patch.setattr(Answerer, "draft", None)
        assert await host.dig("api.service.east") == "10.0.0.1"
    await east.add("n1", "api", Address="10.0.0.5")
    await host.sees("api.service.east", "10.0.0.5")
    for kind, name in (("service", "api"), ("node", "n1")):
        await put_policy(west, READS + f'{kind} "{name}" {{ policy = "deny" }}', "dns")
        await host.sees("api.service.east", "NXDOMAIN")
        await put_policy(west, READS, "dns")
        await host.sees("api.service.east", "10.0.0.5")
    await west.admin("DELETE", "/v1/datacenter/east")
    await host.sees("api.service.east", "NXDOMAIN")


async def test_prepared_queries_name_the_datacenter_of_their_instances(pair, host):
    west, east = pair
    service = {"Service": "api", "Failover": {"NearestN": 1}}
    await west.admin("POST", "/v1/query", {"Name": "ours", "Service": service})
    await east.admin("POST", "/v1/query", {"Name": "theirs", "Service": service})
    await host.sees("ours.query", AT_N1, "SRV")
    await host.sees("theirs.query.east", AT_N1, "SRV")
    await host.sees("ours.query.east", "NXDOMAIN")
    west.lose(east)
    await host.sees("theirs.query.east", AT_N1, "SRV")
    await host.sees("api.service.east", AT_N1, "SRV")


async def test_without_own_servers_only_known_names_answer(host):
    await host.sees("api.service.east", "10.0.0.1")
    host.relay.cut()
    assert await host.dig("n1.node.east") == "SERVFAIL"
    assert await host.dig("api.service.east") == "10.0.0.1"
    host.relay.mend()
    await host.sees("n1.node.east", "10.0.0.1")


async def test_waiting_remote_lookups_leave_room_for_local_ones(host, monkeypatch):
    waiting, released = [], asyncio.Event()

    async def fetch(*name):
        waiting.append(name)
        await released.wait()

    monkeypatch.setattr(host.remote, "fetch", fetch)
    monkeypatch.setattr(responder, "CONTENT_WAIT_S", LIMIT_S)
    host.app.dns.server.configure(msgspec.structs.replace(host.app.settings.dns, recursions_max=1))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(host.dig("a.service.east"))
        await eventually(lambda: waiting)
        assert await host.dig("b.service.east") == "SERVFAIL"
        assert await host.dig("local.query") == "NXDOMAIN"
        released.set()


async def test_without_a_local_leader_the_agent_follows_the_copy(pair, host, monkeypatch):
    west, east = pair
    await host.sees("api.service.east", "10.0.0.1")
    lose_leader(west, monkeypatch)
    await eventually(lambda: not host.app.view.is_current)
    await east.add("n2", "db", Address="10.0.0.2")
    await host.sees("db.service.east", "10.0.0.2")
    await east.admin("PUT", "/v1/catalog/deregister", {"Node": "n1"})
    await host.sees("api.service.east", "NXDOMAIN")
