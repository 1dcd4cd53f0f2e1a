"""Faults of processes, on a real cluster: each acts, is proved, and leaves a whole cluster."""

from collections.abc import AsyncIterator
from random import Random
from typing import cast

import pytest
import pytest_asyncio

from jepsen_like.environment.api import Environment, Host
from jepsen_like.environment.build import LocalEnvironment, Settings, build
from jepsen_like.environment.hosts import ProcessHost
from jepsen_like.nemeses import process
from jepsen_like.nemeses.base import Fault
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def environment(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[LocalEnvironment]:
    """Three servers on loopback; each test leaves them whole."""
    logs = tmp_path_factory.mktemp("logs")
    async with build(Settings(logs=logs, servers=3, loopback=True)) as built:
        yield built


async def whole(environment: LocalEnvironment) -> None:
    """Waits until every server runs, is not paused, and answers a linearizable read."""

    async def answers() -> bool:
        asked = [
            await environment.ask(h, "/v1/kv/none?keys&consistent") for h in environment.servers
        ]
        return all(a == [] or (isinstance(a, dict) and a["status"] == 404) for a in asked)

    await until("all servers answer", answers)


async def test_every_fault_acts_is_proved_and_healed(environment: LocalEnvironment) -> None:
    """All act on the same cluster. A second healing changes and proves nothing."""
    for number, kind in enumerate(process.FAULTS):
        fault: Fault = kind()
        await fault.inject(environment, Random(number))
        assert (await fault.heal(environment)).acted, kind.name
        assert not (await fault.heal(environment)).acted, kind.name
        await whole(environment)


async def test_kills_and_pauses_affect_their_victims(environment: LocalEnvironment) -> None:
    """Examples are the leader, and a majority at once. The kernel reports the states."""
    leader = await environment.leader()
    assert leader is not None
    kill = process.KillLeader()
    assert list((await kill.inject(environment, Random(1)))["killed"]) == [leader.name]
    assert leader.state() == "-"
    await kill.heal(environment)
    await whole(environment)
    majority = process.KillMajority()
    assert len((await majority.inject(environment, Random(1)))["killed"]) == 2
    assert sorted(host.state() == "-" for host in environment.servers) == [False, True, True]
    await majority.heal(environment)
    await whole(environment)
    pause = process.PauseLeader()
    paused = environment.host((await pause.inject(environment, Random(1)))["paused"])
    assert paused.state() == "T"
    await pause.heal(environment)
    assert paused.state() != "T"


async def test_healing_without_injection_leaves_a_whole_cluster(
    environment: LocalEnvironment,
) -> None:
    """All servers run afterwards, from any state, and nothing is proved."""
    one, other, _ = environment.servers
    await one.kill()
    assert isinstance(other, ProcessHost)
    pause = process.PauseOne()
    assert not (await pause.heal(environment)).acted
    await whole(environment)


async def test_a_process_that_ended_while_paused_proves_nothing(
    environment: LocalEnvironment,
) -> None:
    """It runs again after the healing."""
    pause = process.PauseOne()
    paused = environment.host((await pause.inject(environment, Random(1)))["paused"])
    await paused.kill()
    assert not (await pause.heal(environment)).acted
    await whole(environment)


class Leaderless:
    """An environment in which nobody leads."""

    def __init__(self) -> None:
        self.servers: list[Host] = []

    async def leader(self, timeout_s: float = 5.0) -> Host | None:
        """Nobody."""
        del timeout_s
        return None


async def test_without_a_leader_there_is_no_victim() -> None:
    """The fault is not proved, and says so."""
    empty = cast(Environment, Leaderless())
    kill, pause = process.KillLeader(), process.PauseLeader()
    assert await kill.inject(empty, Random(1)) == {"killed": {}}
    assert await pause.inject(empty, Random(1)) == {"paused": None}
    assert not (await pause.heal(empty)).acted
    assert not (await kill.heal(empty)).acted
