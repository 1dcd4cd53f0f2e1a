"""All services as a stream of events, and the summaries behind it."""

import asyncio
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes
from raftreg.http.reads import service_summaries
from raftreg.http.reads.rendered import RenderedCache
from raftreg.http.reads.service_summaries import Selection, Summaries
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.runtime import slices
from tests.server.access_rig import turn_on
from tests.server.catalog.test_delta_streams import EVENTS, stream
from tests.server.conftest import Running
from tests.support.waiting import eventually

PATH = "/v1/health/services"
EVERYTHING = Selection((), (), None)


async def _instance(api: Running, name: str, node: str, status: str = "passing") -> None:
    check = {"CheckID": f"c-{name}", "ServiceID": name, "Status": status}
    await api.register(node, name, Checks=[check])


async def test_each_change_is_an_event(api: Running) -> None:
    """An event has the rows of the plain response. The output of a check changes no row."""
    await _instance(api, "web", "n1")
    await _instance(api, "db", "n1")
    async with stream(api, PATH) as events:
        first = await events.next()
        assert first["Rows"] == (await api.json("GET", PATH))["Services"]
        output = {"Node": "n1", "CheckID": "c-db", "ServiceID": "db", "Status": "passing"}
        await api.register("n1", Checks=[output | {"Output": "200 OK"}])
        await _instance(api, "web", "n2", "critical")
        changed = await events.next()
        ((change),) = changed["Changed"]
        assert (change["Old"]["Critical"], change["New"]["Critical"]) == (0, 1)
        await api.json("PUT", "/v1/catalog/deregister", json={"Node": "n1", "ServiceID": "db"})
        assert [row["Name"] for row in (await events.next())["Removed"]] == ["db"]


async def test_a_filter_selects_rows(api: Running) -> None:
    """A service that gets well leaves the list of unhealthy ones."""
    await _instance(api, "web", "n1", "critical")
    await _instance(api, "db", "n1")
    async with stream(api, f"{PATH}?filter=Critical%20!=%200") as events:
        assert [row["Name"] for row in (await events.next())["Rows"]] == ["web"]
        await _instance(api, "web", "n1")
        assert [row["Name"] for row in (await events.next())["Removed"]] == ["web"]


async def test_hidden_services_are_not_told(api: Running) -> None:
    """The stream of a caller without rights has no rows."""
    await _instance(api, "web", "n1")
    await turn_on(api)
    async with stream(api, PATH) as events:
        assert (await events.next())["Rows"] == []


@pytest.mark.parametrize("query", ["instances", "after=MWE", "filter=Nme==x", "page-size=0"])
async def test_invalid_options_are_refused(api: Running, query: str) -> None:
    """Before the stream begins."""
    assert (await api.ask("GET", f"{PATH}?{query}", headers=EVENTS))[0] == 400


async def test_a_change_costs_one_summary(api: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """However many pages are open, and however many services exist."""
    for number in range(20):
        await _instance(api, f"s{number}", "n1")
    made: list[str] = []

    def count(name: str, entries: Any) -> Any:
        made.append(name)
        return original(name, entries)

    original = service_summaries.summary
    async with stream(api, PATH) as one, stream(api, PATH) as other:
        await one.next()
        await other.next()
        monkeypatch.setattr(service_summaries, "summary", count)
        await _instance(api, "s7", "n2")
        await one.next()
        await other.next()
    assert set(made) == {"s7"}


async def test_the_first_stream_lets_other_tasks_run(
    api: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The summaries are made in several turns of the event loop, and once for all clients.

    This also holds for a client that comes back after many changes.
    """
    for number in range(20):
        await _instance(api, f"s{number}", "n1")
    turns, made = 0, []

    async def count_turns() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    def note(name: str, entries: Any) -> Any:
        made.append((name, turns))
        return original(name, entries)

    original = service_summaries.summary
    monkeypatch.setattr(service_summaries, "summary", note)
    monkeypatch.setattr(slices, "SLICE_S", 0)
    async with asyncio.TaskGroup() as tasks:
        counting = tasks.create_task(count_turns())
        async with stream(api, PATH) as one, stream(api, PATH) as other:
            assert len((await one.next())["Rows"]) == len((await other.next())["Rows"]) == 20
        assert len(made) == len({turn for _, turn in made}) == 20
        made.clear()
        await eventually(lambda: not api.server.context.reads.hub.count)
        await api.register("n1", Check={"CheckID": "host", "Status": "critical"})
        async with stream(api, PATH) as again:
            assert (await again.next())["Rows"][0]["Critical"] == 1
        counting.cancel()
    assert len(made) == len({turn for _, turn in made}) == 20


_NODES = st.sampled_from(["n1", "n2"])
_NAMES = st.sampled_from(["web", "Web", "db"])
_CHANGES = st.one_of(
    st.tuples(st.just("node"), _NODES, st.sampled_from(["a", "b"])),
    st.tuples(st.just("service"), _NODES, _NAMES),
    st.tuples(st.just("check"), _NODES, st.sampled_from(Status)),
    st.tuples(st.just("service check"), _NODES, st.sampled_from(Status)),
    st.tuples(st.just("delete"), _NODES, st.just("")),
)


@given(st.lists(_CHANGES, max_size=12))
def test_kept_summaries_are_those_of_now(steps: list[tuple[str, str, Any]]) -> None:
    """After each change, they are equal to new ones."""
    catalog, rendered = Catalog(), RenderedCache()
    selection = Selection((), (("zone", "a"),), None)
    kept = [Summaries(chosen, rendered) for chosen in (EVERYTHING, selection)]
    for index, (kind, node, value) in enumerate(steps, 2):
        changes = Changes()
        if kind == "delete":
            catalog.delete_node(node, index, changes)
        elif kind == "node" or node not in catalog.nodes:
            row = Node(name=node, address="10.0.0.1", meta={"zone": str(value)})
            catalog.put_node(row, index, changes)
        elif kind == "service":
            catalog.put_service(ServiceInstance(node=node, id="s", name=value), index, changes)
        else:
            of = "s" if kind == "service check" and catalog.service(node, "s") else ""
            check = Check(node=node, check_id=f"c{of}", name="c", status=value, service_id=of)
            catalog.put_check(check, index, changes)
        catalog.commit(changes, index)
        for summaries, chosen in zip(kept, (EVERYTHING, selection), strict=True):
            fresh = list(filter(None, Summaries(chosen, rendered).find(catalog)))
            assert list(filter(None, summaries.find(catalog))) == fresh


async def test_instances_in_maintenance_are_counted(api: Running) -> None:
    """They are critical too, as in Consul."""
    for node in ("n1", "n2", "n3"):
        await _instance(api, "web", node, "critical")
    assert "Maintenance" not in (await api.json("GET", PATH))["Services"][0]
    await api.register("n1", Checks=[{"CheckID": "_node_maintenance"}])
    await api.register("n2", Checks=[{"CheckID": "_service_maintenance:web", "ServiceID": "web"}])
    (row,) = (await api.json("GET", PATH))["Services"]
    assert (row["Critical"], row["Maintenance"]) == (3, 2)
