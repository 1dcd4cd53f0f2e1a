"""A leader's loop stops its work when the lock is lost, and campaigns again."""

import asyncio
import sys

import pytest

from raftreg.client import LockOptions, sync
from raftreg.errors import Conflict, Forbidden, NotFound
from raftreg.runtime.clock import pause
from tests.client import rigs
from tests.support.waiting import eventually


class Faulty(rigs.Registry):
    """Responds to all requests with `fault`, while that is set."""

    fault = None

    async def handle(self, request):
        """Handle a request."""
        return await (self.fault or super().handle)(request)


@pytest.fixture
async def registry():
    found = Faulty()
    async with rigs.listening(found.handle) as found.address:
        yield found


@pytest.fixture
async def client(registry):
    async with rigs.client_of(registry.address, timeout_s=0.5) as found:
        yield found


@pytest.mark.parametrize(
    "fault",
    [rigs.drops, rigs.fails(500, "check serfHealth is critical"), rigs.fails(403, "ACL not found")],
    ids=["outage", "critical node", "revoked token"],
)
async def test_work_is_cancelled_and_runs_again_after_a_fault(registry, client, caplog, fault):
    events = []

    async def work(lock):
        events.append(lock.fencing_token)
        if len(events) > 1:
            return "done"
        try:
            registry.fault = fault
            await registry.end_session(lock.session)
            await asyncio.Future()
        finally:
            events.append("stopped")

    async with asyncio.TaskGroup() as group:
        loop = group.create_task(client.lead("k", work, LockOptions(ttl_s=2)))
        await eventually(lambda: "can't campaign for 'k'" in caplog.text)
        registry.fault = None
    assert await loop == "done"
    first, stopped, second = events
    assert (stopped, first < second, registry.sessions) == ("stopped", True, set())


async def test_a_lock_that_an_outage_left_held_is_not_waited_out(registry, client, caplog):
    sessions = []

    async def work(lock):
        sessions.append(lock.session)
        if len(sessions) == 1:
            registry.fault = rigs.drops
            await asyncio.Future()

    async with asyncio.TaskGroup() as group:
        group.create_task(client.lead("k", work, LockOptions(ttl_s=1)))
        await eventually(lambda: "can't campaign" in caplog.text)
        assert registry.kv["k"]["Session"] == sessions[0]  # and it never expires here
        registry.fault = None
        await eventually(lambda: len(set(sessions)) == 2)


async def test_work_that_fails_by_an_outage_runs_again(registry, client):
    faults = [rigs.drops, None]

    async def work(_):
        registry.fault = faults.pop(0)
        try:
            return await client.kv.put("a", "1")
        finally:
            registry.fault = None

    assert await client.lead("k", work)
    assert faults == []


async def test_a_loop_may_start_in_an_outage_and_is_cancelled_as_any_task(registry, client, caplog):
    registry.fault = rigs.drops
    async with asyncio.TaskGroup() as group:
        loop = group.create_task(client.lead("k", lambda _: asyncio.Future()))
        await eventually(lambda: "can't campaign" in caplog.text)
        registry.fault = None
        await eventually(lambda: registry.kv.get("k", {}).get("Session"))
        loop.cancel()
    assert (loop.cancelled(), registry.sessions) == (True, set())


async def test_errors_that_no_retry_mends_end_the_loop(registry, client):
    with pytest.raises(NotFound):
        await client.lead("k", lambda _: client.kv.value("missing"))
    await client.kv.put("data", "1")
    with pytest.raises(Conflict):
        await client.lead("data", pytest.fail)
    assert registry.sessions == set()
    registry.fault = rigs.fails(403, "Permission denied")
    with pytest.raises(Forbidden):
        await client.lead("k", pytest.fail)


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_blocking_work_runs_again_unless_the_program_ends(registry, is_stopped):
    sessions = []

    def lead():
        def work(lock):
            sessions.append(lock.session)
            if len(sessions) == 1:
                client.session.destroy(lock.session)
                while not lock.lost:
                    pause(0.01)
                if is_stopped:
                    sys.exit("stopped")
            return len(sessions)

        with sync.RegistryClient(registry.address) as client:
            try:
                return client.lead("k", work)
            except SystemExit as end:
                return end.code

    assert await asyncio.to_thread(lead) == ("stopped" if is_stopped else 2)
