"""The queue of renewals: batches, their pace, and the callbacks."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from raftreg.errors import NoLeader, NotProposed
from raftreg.http.overload.signs import OverloadSigns
from raftreg.server.expiry import renewals
from raftreg.server.expiry.renewals import (
    Batch,
    NodeRenewal,
    Renewal,
    RenewalQueue,
    RenewalResponse,
)
from tests.support.waiting import eventually


class Rig:
    """A queue, and the leader that it sends to."""

    def __init__(self) -> None:
        self.batches: list[Batch] = []
        self.results: list[Any] = []
        self.undecided: list[str] = []
        self.overload = OverloadSigns(lambda: 0.0)
        leader: Any = self
        self.queue = RenewalQueue(leader, self.overload, "s2")

    async def send(self, _kind: object, batch: Batch, **_: object) -> RenewalResponse:
        """Answer a batch; the index is its number."""
        self.batches.append(batch)
        undecided, self.undecided = frozenset(self.undecided), []
        return RenewalResponse(index=len(self.batches), undecided=undecided)

    def submit(self, count: int) -> None:
        """Submit renewals of so many hosts."""
        for number in range(count):
            self.queue.submit(Renewal((NodeRenewal(f"h{number}"),)), self.results.append)

    async def answered(self, count: int) -> None:
        """Wait for so many results."""
        await eventually(lambda: len(self.results) == count)


@pytest.fixture
async def rig(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Rig]:
    """A running queue. A pause between two batches never ends, and nothing is overdue."""
    monkeypatch.setattr(renewals, "BATCH_EVERY_S", 3600.0)
    monkeypatch.setattr(renewals, "RESPONSE_TIMEOUT_S", 3600.0)
    made = Rig()
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(made.queue.run(tasks))
        yield made
        running.cancel()


async def test_few_hosts_and_any_number_of_sessions_wait_for_no_batch(rig: Rig) -> None:
    for _ in range(renewals.BUSY_PER_S):
        await rig.queue.renew(Renewal((NodeRenewal("h"),)))
        await rig.queue.renew(Renewal(sessions=("a", "b")))
    assert len(rig.batches) == 2 * renewals.BUSY_PER_S


async def test_a_busy_server_pauses_unless_a_whole_batch_waits(rig: Rig) -> None:
    rig.submit(2 * renewals.BATCH_MAX + 1)
    await rig.answered(2 * renewals.BATCH_MAX)
    assert [len(batch) for batch in rig.batches] == [renewals.BATCH_MAX] * 2


async def test_callbacks_of_a_large_batch_take_several_turns(rig: Rig) -> None:
    rig.submit(1_000)
    seen = {0}
    while len(rig.results) < 1_000:
        await asyncio.sleep(0)
        seen.add(len(rig.results))
    assert seen == set(range(0, 1_001, renewals.CALLBACKS_PER_TURN))


async def test_a_callback_that_fails_keeps_no_other_from_its_response(rig: Rig) -> None:
    rig.queue.submit(Renewal(sessions=("s",)), lambda _: {}["a bug"])
    rig.submit(1)
    await rig.answered(1)
    assert len(rig.batches) == 1


async def test_overdue_renewals_fail_and_are_not_sent(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(renewals, "RESPONSE_TIMEOUT_S", -1.0)
        rig.submit(3 * renewals.BATCH_MAX)
    rig.submit(1)
    await rig.answered(3 * renewals.BATCH_MAX + 1)
    assert [len(batch) for batch in rig.batches] == [1]
    assert sum(isinstance(result, NoLeader) for result in rig.results) == 3 * renewals.BATCH_MAX


async def test_a_full_queue_refuses(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(renewals, "WAITING_MAX", 3)
    with pytest.raises(NotProposed, match="too many"):
        rig.submit(4)
    await rig.answered(3)


async def test_only_undecided_renewals_are_repeated(rig: Rig) -> None:
    rig.undecided = ["h1", "s"]
    rig.submit(3)
    rig.queue.submit(Renewal(sessions=("s",)), rig.results.append)
    await rig.answered(4)
    assert [result.index for result in rig.results] == [1, 1, 2, 2]
    assert (rig.batches[1].nodes, rig.batches[1].sessions) == ((NodeRenewal("h1"),), ("s",))


async def test_a_batch_tells_the_leader_of_overload(rig: Rig) -> None:
    await rig.queue.renew(Renewal(sessions=("s",)))
    rig.overload.report("its event loop is late")
    await rig.queue.renew(Renewal(sessions=("s",)))
    told = [(batch.server, batch.overload) for batch in rig.batches]
    assert told == [("s2", ""), ("s2", "its event loop is late")]
