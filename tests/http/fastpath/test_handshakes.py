"""TLS handshakes take a limited time in each turn of the loop."""

import asyncio

from raftreg.http.fastpath import handshakes
from raftreg.http.fastpath.handshakes import HandshakeQueue
from raftreg.http.overload.signs import OverloadSigns
from raftreg.listening import turns
from raftreg.runtime.clock import ManualClock
from tests.http.fastpath.test_https import _request, authority, talk
from tests.http.tls_rig import listening
from tests.support.waiting import eventually

__all__ = ["authority"]


class Rig:
    """A queue whose handshakes each take 4 ms."""

    def __init__(self):
        self.clock = ManualClock()
        self.signs = OverloadSigns(self.clock.monotonic)
        self.queue = HandshakeQueue(self.clock.monotonic, self.signs)
        self.done, self.dropped = [], []

    def arrive(self, name, *, has_begun=False):
        rig = self

        class Handshake:
            def proceed(self):
                rig.clock.advance(0.004)
                rig.done.append(name)

            def abort(self):
                rig.dropped.append(name)

        handshake = Handshake()
        if self.queue.admits(handshake, has_begun=has_begun):
            handshake.proceed()
        return handshake


async def test_an_idle_server_lets_no_handshake_wait():
    rig = Rig()
    for number in range(100):
        rig.arrive(number)
        assert rig.done[-1] == number
        await asyncio.sleep(0)
    assert not rig.signs.reason


async def test_begun_handshakes_come_first_and_then_the_newest(monkeypatch):
    monkeypatch.setattr(handshakes, "WAITING_MAX", 4)
    rig = Rig()
    waiting = [rig.arrive(number) for number in range(7)]
    rig.arrive("begun", has_begun=True)
    rig.arrive(7)
    rig.queue.discard(waiting[5])
    await eventually(lambda: not rig.queue)
    assert (rig.done, rig.dropped) == ([0, 1, 2, "begun", 7, 6, 4], [3])


async def test_a_long_queue_is_a_sign_of_overload_until_it_is_empty():
    rig = Rig()
    for number in range(2000):
        rig.arrive(number)
    while rig.queue:
        before = len(rig.done)
        await asyncio.sleep(0)
        assert len(rig.done) - before <= 3
        assert rig.signs.reason or len(rig.done) < 70


async def test_queued_handshakes_end_and_their_requests_are_answered(authority, monkeypatch):
    monkeypatch.setattr(turns, "WINDOW_S", 0.0)  # one step in each turn
    request = _request("PUT /slow", bytes(200_000))
    async with listening(authority.settings()) as listener:
        tls = authority.client()
        answers = await asyncio.gather(
            *(talk(listener.https_port, tls, request) for _ in range(20))
        )
    assert all(answer.endswith(b"https 200000") for answer in answers)
