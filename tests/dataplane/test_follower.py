"""A proxy works by the newest configuration that it could use, whatever becomes of its agent."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import msgspec
import pytest

from raftreg.client.access.tokens import TokenSource, token_source
from raftreg.client.retry import Backoff
from raftreg.dataplane import follower as followers
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.follower import ASKED_MAX, ConfigFollower
from raftreg.errors import DeadlineExceeded, NotFound
from raftreg.mesh.proxy_config import ConfigRequest, Endpoint, ProxyConfig, Wanted
from raftreg.mesh.steps import Send
from raftreg.runtime.clock import ManualClock
from tests.dataplane.agent_stand import AgentStand, agent_stand, document
from tests.mesh.decide_rig import GET, instances
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")

API = {"api": [Endpoint(key="n/api", address="127.0.0.1", port=1)]}


class Rig:
    """A follower with its engine and what it has applied."""

    def __init__(self, stand: AgentStand, agent: AgentClient) -> None:
        self.stand = stand
        self.clock = ManualClock()
        self.applied: list[ProxyConfig] = []
        self.engine = MeshEngine(self.clock, Random(1), lambda _: None, lambda _: None)
        self.follower = ConfigFollower(
            agent, self.engine, ConfigRequest(service="web"), Random(1), self.applied.append
        )

    async def at(self, revision: str) -> None:
        """Waits until the engine works by a revision."""

        async def there() -> bool:
            return self.engine.config is not None and self.engine.config.revision == revision

        await until(f"revision {revision}", there, poll_s=0.005)


@asynccontextmanager
async def following(token: TokenSource = lambda: "") -> AsyncIterator[Rig]:
    """A follower that runs."""
    async with agent_stand() as stand, AgentClient(stand.address, token=token) as agent:
        rig = Rig(stand, agent)
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(rig.follower.run())
            try:
                yield rig
            finally:
                running.cancel()


async def test_each_change_is_applied_and_told_back() -> None:
    """The next request names the revision that is in use."""
    async with following() as rig:
        await rig.follower.first()
        await rig.stand.give(document("r2", API))
        await rig.at("r2")
        assert "api" in rig.engine.outbound.upstreams
        await rig.stand.asked(revision="r2", refused="", error="")
        assert [each.revision for each in rig.applied] == ["r1", "r2"]


@pytest.mark.parametrize(
    "bad",
    [
        pytest.param(b'{"Revision": "bad", "Service": 7}', id="another form"),
        pytest.param(
            msgspec.json.encode(
                msgspec.structs.replace(
                    document("bad", API), settings={"api": {"Blocks": [{"Breaker": 7}]}}
                )
            ),
            id="a contradiction",
        ),
    ],
)
async def test_what_cant_be_used_is_refused_and_the_last_good_one_stays(bad: bytes) -> None:
    """The agent hears which one and why; the next good one is taken."""
    async with following() as rig:
        await rig.stand.give(document("r2", API))
        await rig.at("r2")
        await rig.stand.give(bad)
        refusal = await rig.stand.asked(revision="r2", refused="bad")
        assert refusal.error
        assert rig.follower.refusal == refusal.error
        assert rig.engine.outbound.revision == "r2"
        await rig.stand.give(document("r3"))
        await rig.at("r3")
        await rig.stand.asked(revision="r3", refused="", error="")


async def test_it_goes_on_without_its_agent_and_follows_again(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The log tells once that the agent is away, and once that it then answers nonsense."""
    async with following() as rig:
        await rig.stand.give(document("r2", API))
        await rig.at("r2")
        await rig.stand.stop()

        async def missed() -> bool:
            return not rig.follower.connected

        await until("the loss is noticed", missed, poll_s=0.005)
        assert "api" in rig.engine.outbound.upstreams
        await rig.stand.give(b"{}")
        asked = len(rig.stand.requests)
        await rig.stand.start()

        async def refused() -> bool:
            return len(rig.stand.requests) > asked + 1

        await until("it has asked again", refused, poll_s=0.005)
        await rig.stand.give(document("r3"))
        await rig.at("r3")
        assert rig.follower.connected
    assert caplog.text.count("agent_missed") == 1
    assert caplog.text.count("configuration_refused") == 1


async def test_a_refused_token_leaves_the_configuration_until_the_file_has_another(
    caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    """One line of the log names the permission that the token lacks, and no line has the token."""
    file = tmp_path / "token"
    file.write_text("first-secret\n")
    async with following(token_source(None, str(file), {})) as rig:
        rig.stand.token = "first-secret"
        await rig.stand.give(document("r2", API))
        await rig.at("r2")
        await rig.stand.stop()  # ends the request that was accepted with the first token
        rig.stand.token = "second-secret"
        await rig.stand.give(document("r3", API))
        await rig.stand.start()

        async def refused() -> bool:
            return "token_refused" in caplog.text

        await until("the refusal is logged", refused, poll_s=0.005)
        assert rig.engine.config is not None
        assert rig.engine.config.revision == "r2"
        file.write_text("second-secret\n")
        await rig.at("r3")
    assert caplog.text.count("token_refused") == 1
    assert 'service:write on "web"' in caplog.text
    assert "-secret" not in caplog.text


async def test_an_agent_that_is_back_is_known_though_nothing_has_changed() -> None:
    """`connected` is right soon after the agent's return, without a change of the configuration."""
    async with following() as rig:
        await rig.stand.asked(revision="r1")
        await rig.stand.stop()

        async def connected(wanted: bool) -> bool:
            return rig.follower.connected is wanted

        await until("the loss is noticed", lambda: connected(False), poll_s=0.005)
        await rig.stand.start()
        await until("the agent is known to be back", lambda: connected(True), poll_s=0.005)


async def test_an_agent_that_ends_is_asked_less_and_less(monkeypatch: pytest.MonkeyPatch) -> None:
    """It still answers what it knows, but lets nobody wait."""
    waits: list[int] = []

    class Noted(Backoff, frozen=True):
        """Tells how many failures there were."""

        def delay_s(self, round_number: int, rng: Random) -> float:
            waits.append(round_number)
            return 0.0

    monkeypatch.setattr(followers, "BACKOFF", Noted(first_s=0.1, max_s=3.0))
    async with following() as rig:
        rig.stand.ends = True

        async def often() -> bool:
            return len(waits) >= 5

        await until("it has asked in vain", often, poll_s=0.005)
    assert waits[:5] == [0, 1, 2, 3, 4]


async def test_upstreams_are_asked_for_when_they_are_called() -> None:
    """A waiting request is asked anew, so that nobody waits for its end."""
    async with following() as rig:
        await rig.stand.asked(revision="r1")
        assert not rig.follower.want("api")
        await rig.follower.obtain("db", "tcp")
        assert rig.follower.want("api")
        last = rig.stand.requests[-1]
        assert last.upstreams == (Wanted(name="api"), Wanted(name="db", protocol="tcp"))


async def test_upstreams_without_calls_are_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Upstreams with new or open calls stay."""
    async with following() as rig:
        await rig.follower.obtain("old")
        await rig.follower.obtain("busy")
        await rig.follower.obtain("open")
        mesh = rig.engine.outbound
        mesh.update(*mesh.upstreams["open"].targets, instances("a"), 0.0)
        assert isinstance(mesh.begin("open", GET, 0.0).step, Send)
        rig.clock.advance(followers.IDLE_S)
        rig.follower.want("busy")
        await rig.follower.obtain("new")
        await rig.stand.asked(upstreams=tuple(Wanted(name=it) for it in ("busy", "open", "new")))


async def test_asking_has_an_end() -> None:
    """Of too many names those not called for longest are given up."""
    async with following() as rig:
        for at in range(ASKED_MAX):
            rig.clock.advance(0.001)
            rig.follower.want(f"s{at}")
        rig.follower.want("s0")
        rig.follower.want("one-more")
        await rig.follower.obtain("one-more")
        names = {each.name for each in rig.stand.requests[-1].upstreams}
        assert len(names) == ASKED_MAX
        assert "s0" in names
        assert "s1" not in names


async def test_a_name_that_the_agent_refuses_harms_no_other() -> None:
    """`obtain` fails for that name, and the configuration is still followed."""
    async with following() as rig:
        rig.stand.unknown.add("b@d")
        with pytest.raises(NotFound):
            await rig.follower.obtain("b@d")
        with pytest.raises(NotFound):
            await rig.follower.obtain("\x00")
        await rig.follower.obtain("api")


async def test_nobody_waits_for_an_absent_agent_for_ever() -> None:
    """`obtain` has a limit."""
    async with following() as rig:
        await rig.follower.first()
        await rig.stand.stop()
        with pytest.raises(DeadlineExceeded):
            await rig.follower.obtain("api", timeout_s=0.01)
