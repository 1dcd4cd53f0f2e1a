"""The frames and the ends of all links take a limited time in each turn of the loop."""

import asyncio

from raftreg.http.fastpath.links import LinkTurns
from raftreg.http.link import OPEN, Link
from raftreg.http.overload.signs import OverloadSigns
from raftreg.runtime.clock import ManualClock
from tests.http.test_link import End, Wire, frame


class Rig:
    """A server that needs 4 ms to refuse a stream."""

    def __init__(self):
        self.clock = ManualClock()
        self.signs = OverloadSigns(self.clock.monotonic)
        self.turns = LinkTurns(self.clock.monotonic, self.signs)
        self.done = []

    def arrive(self, name):
        """Let a new link ask for a stream."""

        def accept(_):
            self.clock.advance(0.004)
            self.done.append(name)

        link = Link(Wire(), lambda _: None, accept, self.turns)
        link.data_received(frame(OPEN, 1))
        return link


async def test_an_idle_server_lets_no_link_wait():
    rig = Rig()
    for number in range(100):
        rig.arrive(number)
        assert rig.done[-1] == number
        await asyncio.sleep(0)
    assert not rig.signs.reason


async def test_a_whole_fleet_is_served_in_order_in_short_turns_and_is_a_sign_of_overload():
    rig = Rig()
    links = [rig.arrive(number) for number in range(100)]
    assert not links[-1].transport.reads
    await asyncio.sleep(0)
    links.append(rig.arrive(100))
    for _ in links:
        before = len(rig.done)
        await asyncio.sleep(0)
        assert len(rig.done) - before <= 3
    assert rig.done == list(range(101))
    assert all(link.transport.reads for link in links)
    assert "agents wait" in rig.signs.reason


async def test_the_links_of_a_whole_fleet_end_in_short_turns():
    rig = Rig()

    class SlowEnd(End):
        def connection_lost(self, exc):
            rig.clock.advance(0.004)
            rig.done.append(exc)

    links = [Link(Wire(), lambda _: None, lambda _: SlowEnd(), rig.turns) for _ in range(100)]
    for link in links:
        link.data_received(frame(OPEN, 1))
    await asyncio.sleep(0)
    rig.clock.advance(1.0)
    error = ConnectionResetError()
    for link in links:
        link.transport.closed = True
        link.connection_lost(error)
    for _ in links:
        before = len(rig.done)
        await asyncio.sleep(0)
        assert len(rig.done) - before <= 3
    assert rig.done == [error] * 100
    assert not any(link.streams for link in links)
