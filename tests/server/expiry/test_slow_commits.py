"""Expiries while commits are slow, and at a leader that was deposed meanwhile."""

import pytest

from raftreg.errors import UnknownOutcome
from raftreg.raft.api import Role
from raftreg.server.expiry.renewals import Renewal
from tests.server.expiry.test_restarts import host, is_alive

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_an_expiry_is_proposed_once_however_long_it_takes(timed, monkeypatch):
    """A repetition would expire the host again after its return."""
    await host(timed, "web")
    leases, expiries = timed.server.expiry.leases, []
    propose = leases._replica.propose

    async def first_takes_a_minute(command, **options):
        result = await propose(command, **options)
        if b"web" in command:
            expiries.append(command)
            if len(expiries) == 1 and options["timeout_s"] < 60:
                raise UnknownOutcome("it may still commit")
        return result

    monkeypatch.setattr(leases._replica, "propose", first_takes_a_minute)
    await timed.advance_until(lambda: not is_alive(timed, "web") and leases.expired_nodes > 0)
    assert len(expiries) == 1


async def test_a_deposed_leader_keeps_no_lease(timed):
    """It could not expire the lease, and its timer would spin."""
    await host(timed, "web")
    session = await timed.json("PUT", "/v1/session/create", json={"Node": "web", "TTL": "10s"})
    leases = timed.server.expiry.leases
    timed.become(Role.FOLLOWER)
    leases.extend(Renewal(sessions=(session["ID"],)))
    assert leases.session_count == 0
