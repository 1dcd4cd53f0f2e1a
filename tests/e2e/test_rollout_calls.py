"""Rollouts of real services under load: the leader judges them by the calls of a sidecar."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.sidecars import WORKERS, Calls, Hosts, sidecars
from tests.support.waiting import until

PATH = "/v1/mesh/rollouts/rolled"
#: Short steps. The latency of two processes on a busy machine can differ by much.
BODY = {
    "New": "v2",
    "Filter": 'Service.Meta.version == "v2"',
    "Steps": [50, 100],
    "Limits": {"Errors": 0.05, "Latency": 5, "StepMin": "1s", "WarmUp": "1s"},
}


@pytest.fixture
async def hosts(api: Api, tmp_path: Path) -> AsyncIterator[Hosts]:
    """No service yet."""
    async with sidecars(api, tmp_path) as found:
        yield found


async def test_good_version_gets_all_calls_and_a_bad_one_none(
    cluster: Cluster, api: Api, hosts: Hosts
) -> None:
    """The leader is killed in the middle of the good one. The bad one dies at once, and is undone
    though its calls succeed elsewhere.
    """
    first, second = cluster.agents
    for name in ("rolled", "rolling"):
        entry = {"Kind": "service-defaults", "Name": name, "Protocol": "http"}
        await api.put(first, "/v1/config", entry)
    old = await hosts.service(first, "rolled", version="v1")
    new = await hosts.service(second, "rolled", version="v2")
    caller = await hosts.service(first, "rolling", address=_other(first), calls="rolled")
    await hosts.answers(caller, 200)

    async def reaches(member: Member, **wanted: object) -> None:
        async def found() -> bool:
            return (await api.get(member, f"{PATH}?stale")).json().items() >= wanted.items()

        await until(f"the rollout has {wanted}", found, limit_s=90)

    async with hosts.calling(caller) as calls:
        assert (await api.put(first, PATH, BODY)).status == 200
        leader = await api.leader(cluster)
        cluster.kill([leader])
        await reaches(cluster.others(leader)[0], Share=100, State="watching")
        cluster.start([leader])
        await _only(new, calls)
        assert calls.failed == []
        await api.put(first, f"{PATH}/undo")
        await _only(old, calls)

        assert (await api.put(first, PATH, BODY)).status == 200
        await until("v2 is called", lambda: _called(new, calls))
        await hosts.serve_no_more(new)
        await reaches(first, Share=0, State="undone")
        await _only(old, calls)
        assert len(calls.failed) <= WORKERS, "those that were under way when it died"


async def _called(instance: str, calls: Calls) -> bool:
    return instance in calls.answered


async def _only(instance: str, calls: Calls) -> None:
    """Wait until all calls go to one instance."""

    async def all_there() -> bool:
        calls.answered.clear()
        await calls.more()
        return calls.answered.keys() == {instance}

    await until(f"all calls go to {instance}", all_there)


def _other(agent: Member) -> str:
    """Return a further loopback address in the network of an agent."""
    return f"{agent.address.rpartition('.')[0]}.99"
