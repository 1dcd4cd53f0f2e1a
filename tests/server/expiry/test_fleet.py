"""Leases of many hosts on one server: holds, mass expiry, and renewals that have to wait."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Any

import pytest
from structlog.testing import capture_logs

from raftreg.config import ExternalCheckSettings
from raftreg.core.catalog.digest import node_digest
from raftreg.core.commands import NodeSync
from raftreg.errors import NotProposed
from raftreg.http.overload.signs import OverloadSigns
from raftreg.model import SERF_HEALTH, Node, Status
from raftreg.raft.api import Role
from raftreg.runtime.clock import ManualClock
from raftreg.server.expiry import leases, renewals
from raftreg.server.expiry.renewals import RENEW, Batch, NodeRenewal, Renewal, RenewalResponse
from tests.server.conftest import Running, running
from tests.support.waiting import eventually

LATE = "its event loop is late"
STEP_S = 0.25  # a longer step of the clock looks like a stall


class Fleet:
    """Numbered hosts that renew their leases through the server "s2"."""

    def __init__(self, api: Running) -> None:
        self.api = api
        self.leases = api.server.expiry.leases

    async def join(self, hosts: int) -> None:
        """Register hosts, once the leader is no longer new."""
        await self.run(3.0)
        for host in range(hosts):
            await self.api.server.write(NodeSync(node=Node(name=f"h{host}", address="10.0.0.1")))

    async def renew(self, hosts: Iterable[int], **fields: Any) -> RenewalResponse:
        """Send one batch."""
        nodes = tuple(NodeRenewal(f"h{host}") for host in hosts)
        batch = Batch(nodes, **{"server": "s2", **fields})
        return RENEW.decode_response(await self.api.replica.ask_leader(RENEW.encode(batch)))

    async def run(self, for_s: float, renewing: Iterable[int] = (), **fields: Any) -> None:
        """Let time pass in which these hosts renew. The leader takes a census at each step."""
        for _ in range(round(for_s / STEP_S)):
            await self.renew(renewing, **fields)
            self.api.advance(STEP_S)
            while self.leases.silence._census_s < self.api.clock.monotonic():
                self.leases.timer.wake()
                await asyncio.sleep(0)

    async def dead(self) -> int:
        """Return the number of critical hosts, once no expiry is in flight."""
        await eventually(lambda: not self.leases._nodes.pending)
        critical = self.api.machine.state.catalog.checks_by_state(Status.CRITICAL)
        return sum(check.check_id == SERF_HEALTH for check in critical)

    def stall_proposals(self, patch: pytest.MonkeyPatch) -> asyncio.Event:
        """Let proposals wait until the returned event is set."""
        go_on, propose = asyncio.Event(), self.api.replica.propose

        async def stalled(command: bytes, **options: Any) -> Any:
            await go_on.wait()
            return await propose(command, **options)

        patch.setattr(self.api.replica, "propose", stalled)
        return go_on


@pytest.fixture
def logs() -> Iterator[list[Any]]:
    """The log, which stays out of the output of commands."""
    with capture_logs() as found:
        yield found


@pytest.fixture
async def fleet(logs: list[Any], monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Fleet]:
    """A leader without hosts. The load of this machine is no sign of overload."""
    monkeypatch.setattr(OverloadSigns, "watch_loop", lambda _: None)
    monkeypatch.setattr(OverloadSigns, "report", lambda *_: None)
    checks = ExternalCheckSettings(enabled=True)
    async with running(ManualClock(), external_checks=checks) as api:
        yield Fleet(api)


def lines(logs: list[Any], event: str) -> list[Any]:
    return [line for line in logs if line["event"] == event]


async def test_a_cut_empties_nothing_and_shows_everywhere(fleet: Fleet, logs: list[Any]) -> None:
    await fleet.join(20)
    await fleet.run(30, range(3))
    assert await fleet.dead() == 0

    health = await fleet.api.json("GET", "/v1/operator/autopilot/health")
    reason = "more than half of the hosts are silent"
    hold = {"Reason": reason, "Hosts": 20, "SilentHosts": 17, "LeftSeconds": 33}
    assert health["ExpiryHold"] == hold
    page = await fleet.api.json("GET", "/v1/agent/metrics?format=prometheus")
    for line in ("hosts_silent 17.0", "expiry_delay_seconds 60.0", "expiry_holds_total 1.0"):
        assert f"raftreg_{line}" in page

    await fleet.run(4, range(19))
    assert await fleet.dead() == 1
    assert "ExpiryHold" not in await fleet.api.json("GET", "/v1/operator/autopilot/health")
    [began], [ended] = lines(logs, "expiries_held"), lines(logs, "expiries_resumed")
    assert (began["reason"], began["silent"]) == (reason, 17)
    assert (ended["reason"], ended["silent_max"], ended["silent"]) == (reason, 17, 1)


async def test_a_follower_that_is_overloaded_prolongs_a_hold(fleet: Fleet) -> None:
    """Its sign ends with its next batch, or by itself if it sends no more."""
    await fleet.join(40)
    await fleet.run(20, range(30), overload=LATE)
    assert await fleet.dead() == 0
    assert fleet.leases.silence.hold.reason == f"server s2 is overloaded: {LATE}"
    await fleet.run(6, range(30), server="s3")
    assert await fleet.dead() == 10


async def test_only_lasting_overload_is_reported(fleet: Fleet) -> None:
    await fleet.run(9, overload=LATE)
    assert (await fleet.leases.silence.report()).overloaded == {}
    await fleet.run(2, overload=LATE)
    assert (await fleet.leases.silence.report()).overloaded == {"s2": LATE}
    await fleet.renew(())
    assert (await fleet.leases.silence.report()).overloaded == {}


async def test_the_overload_of_the_leader_prolongs_a_hold(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fleet.join(40)
    monkeypatch.setattr(OverloadSigns, "reason", LATE)
    await fleet.run(20, range(30))
    assert await fleet.dead() == 0


async def test_a_new_leader_waits_for_ten_hosts_but_not_for_ever(fleet: Fleet) -> None:
    await fleet.join(100)
    fleet.api.become(Role.LEADER)
    await fleet.run(5, range(90))
    assert await fleet.dead() == 0
    await fleet.run(1, range(90))
    assert await fleet.dead() == 10


async def test_a_disaster_is_paced(fleet: Fleet) -> None:
    await fleet.join(100)
    await fleet.run(68)
    assert 10 <= await fleet.dead() <= 13


async def test_a_hold_keeps_external_checks_but_no_session_with_a_ttl(fleet: Fleet) -> None:
    api = fleet.api
    await fleet.join(20)
    check = {"CheckID": "c", "Name": "c", "Status": "passing", "Definition": {"TTL": "10s"}}
    await api.register("db", NodeMeta={"external-node": "true"}, Check=check)
    bound = await api.json("PUT", "/v1/session/create", json={"Node": "h0"})
    await api.json("PUT", "/v1/session/create", json={"Node": "h0", "TTL": "10s"})
    await fleet.run(30)
    assert [each.id for each in api.machine.state.sessions.values()] == [bound["ID"]]
    assert api.machine.state.catalog.checks_by_state(Status.CRITICAL) == []
    await fleet.run(1, range(20))
    await eventually(lambda: api.machine.state.catalog.checks_by_state(Status.CRITICAL))


async def test_a_tenth_dies_on_time_and_returns_in_few_lines(
    fleet: Fleet, logs: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "PROPOSALS_MAX", 7)
    await fleet.join(300)
    go_on = fleet.stall_proposals(monkeypatch)
    await fleet.run(3, range(30, 300))
    assert len(fleet.leases._nodes.pending) == 7
    go_on.set()
    await eventually(lambda: fleet.leases.expired_nodes == 30)
    monkeypatch.setattr(leases, "BATCH_WAIT_S", 3600.0)
    assert not (await fleet.renew(range(30))).undecided
    assert await fleet.dead() == 0
    await fleet.run(5, range(300))
    for event in ("lease_lost", "hosts_are_back"):
        assert [line.get("more_hosts") for line in lines(logs, event)] == [None] * 10 + [20]


async def test_a_renewal_that_waits_holds_up_no_other(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """h0 waits for its revival, h1 for its expiry."""
    monkeypatch.setattr(renewals, "RESPONSE_TIMEOUT_S", 3600.0)
    await fleet.join(3)
    await fleet.run(3, (1, 2))
    assert await fleet.dead() == 1
    go_on = fleet.stall_proposals(monkeypatch)
    await fleet.run(3, (2,))
    queue = fleet.api.server.context.renewals
    async with asyncio.TaskGroup() as tasks:
        *waiting, other = [
            tasks.create_task(queue.renew(Renewal((NodeRenewal(f"h{host}"),)))) for host in range(3)
        ]
        assert ((await other).nodes, (await other).undecided) == ({"h2": "sync"}, {"h0", "h1"})
        assert not any(task.done() for task in waiting)
        go_on.set()
    assert [(await task).nodes[f"h{host}"] for host, task in enumerate(waiting)] == ["sync"] * 2
    assert await fleet.dead() == 0


async def test_a_revival_that_fails_is_tried_again(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise NotProposed("too many writes wait")

    await fleet.join(2)
    await fleet.run(3, (1,))
    assert await fleet.dead() == 1
    with monkeypatch.context() as patch:
        patch.setattr(fleet.api.replica, "propose", refuse)
        assert (await fleet.renew(range(2))).nodes == {"h1": "sync"}
    while (await fleet.renew(range(2))).undecided:
        pass
    assert await fleet.dead() == 0


async def test_many_digests_are_compared_as_few_are(fleet: Fleet) -> None:
    await fleet.join(2 * leases.DIGESTS_AT_ONCE)
    catalog = fleet.api.machine.state.catalog
    nodes = [
        NodeRenewal(name, digest=node_digest(row, (), ())) for name, row in catalog.nodes.items()
    ]
    nodes[0:1] = [NodeRenewal("h0", digest="other"), NodeRenewal("ghost", digest="other")]
    answer = await fleet.leases.renew(Batch(tuple(nodes)))
    assert answer.nodes == dict.fromkeys(catalog.nodes, "ok") | {"h0": "sync", "ghost": "unknown"}
