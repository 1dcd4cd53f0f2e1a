"""The agents of a large fleet wait for slow servers, instead of adding to their work."""

import asyncio
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from raftreg.client.http import Response
from raftreg.errors import DeadlineExceeded
from raftreg.model import Node
from raftreg.remote.links import DialPacer, spread_s
from raftreg.remote.servers import LOOK_EVERY_S, ServerFinder
from raftreg.runtime.clock import ManualClock
from raftreg.schema.servers import Identity, ListedServer
from raftreg_agent.expiry.lease import LeaseKeeper


@pytest.mark.parametrize("is_large", [False, True])
async def test_after_a_failure_renewals_wait_until_one_is_quick_again(monkeypatch, is_large):
    clock, waits = ManualClock(), []
    durations_s = [0.1, 1.0, 2.25, 2.0, 1.0, 0.1, 0.1]

    async def request(*_, wait_s, deadline_s, **__):
        waits.append(wait_s >= deadline_s)
        clock.advance(spent_s := durations_s[len(waits) - 1])
        if spent_s >= deadline_s:
            raise DeadlineExceeded("no answer")
        return Response(status=200, headers={}, body=b'{"nodes": {"n1": "ok"}}')

    host = Mock(node=Node(name="n1", address="10.1.1.1", datacenter="dc1"))
    parts = Mock(request=request), Mock(synced=0, revision=0), host, Mock()
    lease = LeaseKeeper(
        *parts,
        clock,
        Random(1),
        renew_s=1.0,
        ttl_s=3.0,
        replace_id=None,
        is_in_large_fleet=lambda: is_large,
    )
    lease.claim.granted.set()
    pauses = [None] * (len(durations_s) - 1) + [asyncio.CancelledError]
    monkeypatch.setattr(lease.is_due, "wait", AsyncMock(side_effect=pauses))
    with pytest.raises(asyncio.CancelledError):
        await lease.run()
    assert waits == [False, False, False, is_large, is_large, is_large, False]


async def searches(hosts, *, is_linked, seconds):
    """Return how many of 100 agents ask a server within some seconds after they lost contact."""
    url, clock, asked = "http://10.0.0.1:8500", ManualClock(), set()
    listed = (ListedServer("s1", "10.0.0.1:8500"),)
    catalog = SimpleNamespace(nodes=range(hosts))
    view = SimpleNamespace(
        epoch="", address=url, servers=listed, servers_from=url, catalog=catalog, in_contact=True
    )

    class Finder(ServerFinder):
        async def _ask(self, _):
            asked.add(self)
            return Identity("s1", knows_leader=True)

    def finder(rng):
        links = Mock(pacer=DialPacer(rng), __contains__=lambda *_: is_linked)
        links.is_open.return_value = is_linked
        parts = {"tls": Mock(enabled=False), "data_dir": None, "clock": clock, "rng": rng}
        return Finder([url], [], view, links, in_contact=lambda: view.in_contact, **parts)

    finders = [finder(Random(seed)) for seed in range(100)]
    for each in finders:
        await each.look()
    asked.clear()
    view.in_contact = False
    for _ in range(round(seconds / LOOK_EVERY_S)):
        for each in finders:
            await each.look()
        clock.advance(LOOK_EVERY_S)
    return len(asked)


async def test_agents_that_have_a_link_spread_their_search_for_servers():
    assert await searches(10_000, is_linked=True, seconds=5) < 25
    assert await searches(10_000, is_linked=True, seconds=spread_s(10_000) + 1) == 100
    assert await searches(10_000, is_linked=False, seconds=LOOK_EVERY_S) == 100
    assert await searches(100, is_linked=True, seconds=LOOK_EVERY_S) == 100
