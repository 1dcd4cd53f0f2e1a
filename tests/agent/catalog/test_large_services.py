"""An agent reads a large service in slices on every path, with the results of a single step."""

import asyncio
from collections import Counter

import dns.asyncquery
import dns.message
import pytest

from raftreg.core.commands import Register
from raftreg.core.view import packed_catalog
from raftreg.core.view.packed_table import PackedTable
from raftreg.dns import collect
from raftreg.http.reads import service_summaries
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.runtime import slices
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.support.waiting import eventually

INSTANCES = 30
LOOKUPS = (
    *(f"{kind}/web?cached" for kind in ("catalog/service", "catalog/connect", "health/checks")),
    *(f"health/service/web?cached{more}" for more in ("", "&sidecars", "&passing", "&tag=x")),
    *("health/connect/web?stale", "health/services?cached&sidecars"),
    *("agent/mesh/sidecars", "agent/mesh/config"),
    *("web.service A", "web.connect SRV", "x.web.service A", "web.virtual A", "alias.node AAAA"),
)


async def fill(server, nodes):
    await server.write(Register(node=Node(name="alias", address="web.service.consul")))
    for at in range(INSTANCES):
        node = Node(name=f"h{at % nodes}", address=f"10.0.0.{at % nodes + 1}")
        proxy = {"DestinationServiceName": "web", "DestinationServiceID": f"web{at}"}
        for name, more in (("web", {}), ("proxy", {"kind": "connect-proxy", "proxy": proxy})):
            row = ServiceInstance(node=node.name, id=f"{name}{at}", name=name, port=at + 1, **more)
            status = Status.PASSING if at else Status.CRITICAL
            check = Check(node=node.name, check_id=row.id, service_id=row.id, status=status)
            await server.write(Register(node=node, service=row, checks=(check,)))


async def ask(app, session, lookup):
    if " " in lookup:
        query = dns.message.make_query(*lookup.replace(" ", ".consul ").split())
        reply = await dns.asyncquery.tcp(query, "127.0.0.1", port=app.dns_port)
        return reply.rcode(), {str(each) for records in reply.answer for each in records}
    body = {"Service": "a", "Upstreams": [{"Name": "web"}]} if "config" in lookup else None
    url = f"http://{app.http_address}/v1/{lookup}"
    async with session.request("POST" if body else "GET", url, json=body) as response:
        assert response.status == 200
        found = await response.json()
        return found["Endpoints"] if body else found


async def look_up_all(found, session, monkeypatch):
    """Return the results at a new agent, and the most rows that each unpacks in one turn."""
    results, most, turn, unpack = {}, Counter(), [], PackedTable._unpack

    def counted(*args):
        if not turn:
            asyncio.get_running_loop().call_soon(turn.clear)
        turn.append(args)
        most[lookup] = max(most[lookup], len(turn))
        return unpack(*args)

    async with running(agent_of(found, dns_port=0)) as app:
        await eventually(lambda: "n1" in app.view.catalog.nodes)
        with monkeypatch.context() as patch:
            patch.setattr(PackedTable, "_unpack", counted)
            for lookup in LOOKUPS:
                app.view.catalog.packed_instances.clear_cache()
                app.view.catalog.packed_checks.clear_cache()
                results[lookup] = await ask(app, session, lookup)
        await app.local.leave()
    return results, most


@pytest.mark.parametrize("nodes", [1, INSTANCES])
async def test_no_lookup_unpacks_a_large_service_at_once(session, monkeypatch, nodes):
    async with registry() as found:
        await fill(found.server, nodes)
        expected, most = await look_up_all(found, session, monkeypatch)
        assert most[LOOKUPS[0]] >= INSTANCES
        monkeypatch.setattr(slices, "SLICE_S", 0.0)
        monkeypatch.setattr(service_summaries, "_STEP_MAX", 2)
        for module in (packed_catalog, collect):
            monkeypatch.setattr(module, "AT_ONCE_MAX", 2)
        results, most = await look_up_all(found, session, monkeypatch)
    assert results == expected
    assert [each for each in LOOKUPS if not 0 < most[each] < INSTANCES] == []
