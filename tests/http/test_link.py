"""Streams of a link behave like connections, and a hostile peer costs a bounded amount."""

# ruff: noqa: D102 - methods of asyncio's transports and protocols

import asyncio
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftreg.http import link as links
from raftreg.http.link import ACCEPT, CLOSE, CREDIT, DATA, HEAD, OPEN, WINDOW_BYTES, Link
from tests.support.properties import examples


class Wire:
    """One direction of a TCP connection, which the test moves on."""

    def __init__(self):
        self.unsent, self.closed, self.reads, self.paused = bytearray(), False, True, False

    def set_protocol(self, protocol):
        self.link = protocol

    def write(self, data):
        self.unsent += data
        if len(self.unsent) > 64 * 1024 and not self.paused:
            self.paused = True
            self.link.pause_writing()

    def move(self, to, size=1 << 30):
        """Deliver some bytes to the other side."""
        if to.reads and not to.closed and self.unsent:
            data, self.unsent = bytes(self.unsent[:size]), self.unsent[size:]
            to.link.data_received(data)
        if self.paused and len(self.unsent) < 16 * 1024:
            self.paused = False
            self.link.resume_writing()

    def abort(self):
        if not self.closed:
            self.closed = True
            asyncio.get_running_loop().call_soon(self.link.connection_lost, None)

    def is_closing(self):
        return self.closed

    def get_write_buffer_size(self):
        return len(self.unsent)

    def pause_reading(self):
        self.reads = False

    def resume_reading(self):
        self.reads = True


class End(asyncio.Protocol):
    """Records what a stream delivers."""

    def __init__(self):
        self.received, self.lost, self.may_write = bytearray(), 0, True

    def connection_made(self, transport):
        self.stream = transport

    def data_received(self, data):
        assert not self.lost
        self.received += data

    def pause_writing(self):
        self.may_write = False

    def resume_writing(self):
        self.may_write = True

    def connection_lost(self, exc):
        self.lost += 1


class Pair:
    """Both sides of a link."""

    def __init__(self):
        self.up, self.down, self.accepted, self.refuses = Wire(), Wire(), [], False
        self.agent = Link(self.up, lambda _: None)
        self.server = Link(self.down, lambda _: None, self._accept)

    def _accept(self, _):
        if self.refuses:
            return None
        self.accepted.append(End())
        return self.accepted[-1]

    async def settle(self):
        """Deliver everything."""
        quiet = 0
        while quiet < 3:
            await asyncio.sleep(0)
            moves = (self.up.unsent and not self.down.closed) or self.down.unsent
            quiet = 0 if moves or not (self.up.reads and self.down.reads) else quiet + 1
            self.up.move(self.down)
            self.down.move(self.up)

    async def open(self):
        """Return both ends of a new stream."""
        near, _ = await asyncio.gather(self.agent.open(End), self.settle())
        return near, self.accepted[-1]


def frame(kind, stream_id, payload=b""):
    return HEAD.pack(kind, stream_id, len(payload)) + payload


STEPS = st.tuples(
    st.sampled_from(["write", "write", "pause", "resume", "up", "down"]),
    st.integers(0, 5),
    st.sampled_from([1, 9, 100, 3000, 65_536, 70_000, 300_000]),
)


@settings(max_examples=examples(60))
@given(st.lists(STEPS, max_size=40), st.integers(0, 1))
def test_every_stream_delivers_its_bytes_in_order_before_it_ends(steps, closer):
    async def run():
        pair, rng = Pair(), Random(1)
        ends = [end for _ in range(3) for end in await pair.open()]
        sent = [bytearray() for _ in ends]
        for step, number, size in steps:
            if step == "write":
                sent[number] += (data := rng.randbytes(size))
                ends[number].stream.write(data)
            elif step in {"pause", "resume"}:
                getattr(ends[number].stream, f"{step}_reading")()
            else:
                source, to = (pair.up, pair.down) if step == "up" else (pair.down, pair.up)
                source.move(to, size)
            await asyncio.sleep(0)
        for end in ends[closer::2]:
            end.stream.resume_reading()
        await pair.settle()
        for end in ends[closer::2]:
            end.stream.close()
        await pair.settle()
        for end in ends:
            end.stream.resume_reading()
        await pair.settle()
        assert [end.received for end in ends] == [sent[number ^ 1] for number in range(6)]
        assert [end.lost for end in ends] == [1] * 6
        assert not pair.agent.streams
        assert not pair.server.streams

    asyncio.run(run())


async def test_a_stream_that_is_not_read_stops_its_writer_and_no_other_stream():
    pair = Pair()
    (slow, slow_far), (near, far) = await pair.open(), await pair.open()
    slow.stream.pause_reading()
    slow_far.stream.write(bytes(10 * WINDOW_BYTES))
    far.stream.write(b"renewed")
    await pair.settle()
    assert near.received == b"renewed"
    assert not slow_far.may_write
    assert slow_far.stream.get_write_buffer_size() == 9 * WINDOW_BYTES
    slow.stream.resume_reading()
    await pair.settle()
    assert len(slow.received) == 10 * WINDOW_BYTES
    assert slow_far.may_write


async def test_a_short_message_overtakes_long_ones():
    pair = Pair()
    *long, (near, far) = [await pair.open() for _ in range(20)]
    for _, each in long:
        each.stream.write(bytes(WINDOW_BYTES))
    far.stream.write(b"renewed")
    pair.down.move(pair.up, 140_000)
    assert near.received == b"renewed"


async def test_a_refused_stream_is_a_refused_connection():
    pair = Pair()
    pair.refuses = True
    refusal, _ = await asyncio.gather(pair.agent.open(End), pair.settle(), return_exceptions=True)
    assert isinstance(refusal, ConnectionRefusedError)


async def test_a_stream_that_nobody_waits_for_is_closed_and_the_link_stays():
    pair = Pair()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await pair.agent.open(End)
    await pair.settle()
    assert [end.lost for end in pair.accepted] == [1]
    assert await pair.open()


async def test_the_end_of_a_link_ends_its_streams_and_those_that_are_asked_for():
    pair = Pair()
    near, _ = await pair.open()
    asyncio.get_running_loop().call_soon(pair.up.abort)
    with pytest.raises(ConnectionResetError):
        await pair.agent.open(End)
    await asyncio.sleep(0)
    assert near.lost == 1


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(HEAD.pack(DATA, 1, 1 << 31), id="a frame above the limit"),
        pytest.param(frame(OPEN, 1), id="a stream that is open"),
        pytest.param(frame(CREDIT, 1, b"\x01"), id="credit for nothing"),
        pytest.param(frame(DATA, 1, bytes(60_000)) * 5, id="more than the window"),
    ],
)
async def test_a_frame_against_the_rules_ends_the_link(data):
    pair = Pair()
    _, far = await pair.open()
    far.stream.pause_reading()
    pair.server.data_received(data)
    assert pair.down.closed


async def test_frames_of_later_versions_and_of_closed_streams_are_ignored():
    pair = Pair()
    _, far = await pair.open()
    strange = frame(99, 1, b"x") + frame(DATA, 7, b"x") + frame(ACCEPT, 7) + frame(CLOSE, 7)
    pair.server.data_received(strange + frame(DATA, 1, b"known"))
    assert far.received == b"known"
    assert not pair.down.closed


async def test_a_flood_of_streams_is_taken_in_turns_and_ends_if_it_reads_nothing(monkeypatch):
    monkeypatch.setattr(links, "UNSENT_BYTES_MAX", 100_000)
    pair = Pair()
    pair.server.data_received((frame(OPEN, 1) + frame(CLOSE, 1)) * 20_000)
    assert len(pair.accepted) == links.FRAMES_PER_TURN_MAX // 2
    for _ in range(20_000 // len(pair.accepted)):
        await asyncio.sleep(0)
    assert pair.down.closed
