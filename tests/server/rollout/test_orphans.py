"""A rollout ends with its service; the entries of people stay."""

import pytest

from raftreg.core.kv.reserved_keys import ROLLOUTS
from raftreg.server.rollout.orphans import GRACE_S, OrphanedRollouts
from tests.server.rollout.test_rollouts import START, _only_tests_judge, service  # noqa: F401

ALL = {"service-defaults", "service-splitter", "service-resolver", "rollout"}


async def kinds_after(api, days):
    """Let days pass until an election, and return the kinds of the service's entries."""
    server = api.server
    server.clock.advance(days * 86_400)
    orphans = OrphanedRollouts(server.replica, server.machine, server.clock)
    for _ in range(3):
        await orphans.look(server.term)
        server.clock.advance(GRACE_S)
    kinds = {kind for kind, name in server.machine.state.config if name == "api"}
    return {"rollout" if "rollout" in kind else kind for kind in kinds}


@pytest.fixture
async def undone(service):  # noqa: F811
    await service.ask("PUT", json=START)
    await service.judge()
    await service.ask("PUT", "/undo")
    return service


async def test_a_rollout_ends_soon_after_the_entries_of_its_service(undone):
    for kind in ("splitter", "resolver", "defaults"):
        await undone.server.json("DELETE", f"/v1/config/service-{kind}/api")
    assert await kinds_after(undone, 0) == set()
    assert (await undone.server.ask("GET", f"/v1/kv/{ROLLOUTS}?keys"))[0] == 404


async def test_a_split_outlasts_the_last_instance_for_30_days_across_elections(undone):
    assert await kinds_after(undone, 0) == ALL
    await undone.add_instance()
    assert await kinds_after(undone, 400) == ALL
    await undone.server.json("PUT", "/v1/catalog/deregister", json={"Node": "n2"})
    assert [await kinds_after(undone, days) for days in (0, 15, 14)] == [ALL] * 3
    assert await kinds_after(undone, 1) == {"service-defaults"}
    assert (await undone.server.ask("GET", f"/v1/kv/{ROLLOUTS}?keys"))[0] == 404


@pytest.mark.parametrize("then", ["nothing", "a rollout", "a takeover"])
async def test_routing_with_the_work_of_a_person_stays(undone, then):
    if then == "a takeover":
        await undone.ask("PUT", json=START)
    resolver = await undone.server.json("GET", "/v1/config/service-resolver/api")
    await undone.server.json("PUT", "/v1/config", json=resolver | {"ConnectTimeout": "3s"})
    await undone.judge()
    if then == "a rollout":
        await undone.ask("PUT", json=START)
    assert [await kinds_after(undone, days) for days in (0, 400)] == [ALL] * 2


async def test_a_route_from_another_service_keeps_the_split(undone):
    to_subset = {"Service": "api", "ServiceSubset": "v2"}
    entry = {"Kind": "service-resolver", "Name": "front", "Redirect": to_subset}
    defaults = {"Kind": "service-defaults", "Name": "front", "Protocol": "http"}
    for each in (defaults, entry):
        await undone.server.json("PUT", "/v1/config", json=each)
    assert [await kinds_after(undone, days) for days in (0, 400)] == [ALL] * 2
    assert 'in the chain of service "front"' in await undone.ask("DELETE", expected=400)
    assert await kinds_after(undone, 0) == ALL


async def test_a_command_deletes_an_orphan_with_its_split(undone):
    await undone.ask("PUT", json=START)
    assert await undone.ask("DELETE") is True
    assert await kinds_after(undone, 0) == {"service-defaults"}


async def test_a_command_does_not_give_calls_to_an_undone_version(undone):
    await undone.add_instance()
    await undone.server.register("n1", "api")
    await undone.ask("PUT", json=START)
    assert "undo or promote it first" in await undone.ask("DELETE", expected=409)
    await undone.ask("PUT", "/undo")
    assert "1 instance would begin to get calls" in await undone.ask("DELETE", expected=409)
    assert await undone.shares() == {"others": 100, "v2": 0}
    await undone.ask("DELETE", "?force")
    assert await kinds_after(undone, 0) == {"service-defaults"}
