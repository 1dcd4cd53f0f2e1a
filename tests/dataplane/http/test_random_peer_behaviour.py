"""Callers and instances that do whatever they please, all at once: nothing is mixed up or kept."""

import asyncio
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import Any

import msgspec

from raftreg.dataplane.http.limits import Limits
from raftreg.mesh.events import AttemptBegan, AttemptEnded
from tests.dataplane.http.rig import Peer, Rig, Talk, field, length_of, rig, status_of

CALLERS = 20
CALLS = 12
#: Attempts end early, so that those that hang cost little time.
SETTINGS: Mapping[str, Any] = {
    "Timeouts": {"PerTry": "150ms", "Request": "5s"},
    "Breaker": {"Enabled": False},
    "Outlier": {"Enabled": False},
    "Bulkhead": {"ConcurrentMax": 12, "QueueMax": 20},
}
LIMITS = Limits(head_s=1.0, stall_s=1.0, idle_s=2.0, linger_s=0.2)
OK = b"HTTP/1.1 200 OK\r\n"
SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"


def chunked(rng: Random, content: bytes) -> bytes:
    """The content in chunks of all sizes, with the line that says so."""
    framed = b"Transfer-Encoding: chunked\r\n\r\n"
    while content:
        size = rng.choice((1, 5000, 200_000))
        framed += b"%x\r\n%b\r\n" % (len(content[:size]), content[:size])
        content = content[size:]
    return framed + b"0\r\n\r\n"


def with_length(content: bytes) -> bytes:
    """The content with its length."""
    return b"Content-Length: %d\r\n\r\n%b" % (len(content), content)


# -- instances -------------------------------------------------------------------------------------


async def _body(peer: Peer, head: bytes) -> bytes:
    if field(head, "expect"):
        peer.send(b"HTTP/1.1 100 Continue\r\n\r\n")
    if field(head, "transfer-encoding") != "chunked":
        return await peer.take(length_of(head))
    return b"".join([piece async for piece in peer.chunks()])


async def _well(rng: Random, peer: Peer, head: bytes, mark: bytes) -> bool:
    """Answers with the mark and the body of the request."""
    content = mark + await _body(peer, head)
    if head.startswith(b"HEAD"):
        peer.send(OK + b"Content-Length: %d\r\n\r\n" % len(content))
    elif rng.random() < 0.1:
        peer.send(OK + b"\r\n" + content)  # until the connection ends
        return False
    else:
        peer.send(OK + (chunked(rng, content) if rng.random() < 0.5 else with_length(content)))
    return True


async def _hint(rng: Random, peer: Peer, head: bytes, mark: bytes) -> bool:
    """Says something before the answer."""
    peer.send(b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n")
    return await _well(rng, peer, head, mark)


async def _early(rng: Random, peer: Peer, head: bytes, mark: bytes) -> bool:
    """Answers before it has read the body, and may never read it."""
    content = b"" if head.startswith(b"HEAD") else mark
    peer.send(b"HTTP/1.1 413 Early\r\nContent-Length: %d\r\n\r\n%b" % (len(mark), content))
    if rng.random() < 0.5 or field(head, "expect"):
        return False
    await _body(peer, head)
    return True


async def _busy(rng: Random, peer: Peer, head: bytes, mark: bytes) -> bool:
    """Does not want to."""
    await _body(peer, head)
    peer.send(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n")
    return True


async def _slow(rng: Random, peer: Peer, head: bytes, mark: bytes) -> bool:
    """Answers when nobody waits for it any more."""
    await asyncio.sleep(0.2)
    return await _well(rng, peer, head, mark)


def _says(answer: bytes) -> Callable[[Random, Peer, bytes, bytes], Awaitable[bool]]:
    """Says this, and leaves."""

    async def say(rng: Random, peer: Peer, head: bytes, mark: bytes) -> bool:
        peer.send(answer)
        return False

    return say


MOODS = {
    _well: 70,
    _hint: 4,
    _early: 6,
    _busy: 5,
    _slow: 2,
    _says(b""): 4,
    _says(b"nonsense\r\n\r\n"): 3,
    _says(OK + b"Content-Length: 99\r\n\r\nshort"): 3,
    _says(SWITCH): 3,
}


def moody(rng: Random, begun: Counter[bytes]) -> Talk:
    """An instance of changing moods; counts who has asked how often."""

    async def talk(peer: Peer) -> None:
        goes_on = True
        while goes_on:
            head = await peer.head()
            mark = (field(head, "x-mark") or "").encode()
            begun[head.partition(b" ")[0] + mark] += 1
            if field(head, "upgrade"):
                peer.send(SWITCH + mark)
                while data := await peer.reader.read(65536):
                    peer.send(data)
                return
            (mood,) = rng.choices(list(MOODS), list(MOODS.values()))
            goes_on = await mood(rng, peer, head, mark)

    return talk


# -- callers ---------------------------------------------------------------------------------------


class Asked(msgspec.Struct, frozen=True):
    """A request, and what belongs to its answer."""

    method: bytes
    mark: bytes
    body: bytes
    sent: bytes


def request(rng: Random, mark: bytes) -> Asked:
    """Any request."""
    method = rng.choice((b"GET", b"HEAD", b"PUT", b"POST"))
    size = rng.choice((0, 1, 5000, 100_000, 300_000)) if method[:1] == b"P" else 0
    body = bytes([rng.randrange(256)]) * size
    head = b"%b / HTTP/1.1\r\nHost: a\r\nX-Mark: %b\r\n" % (method, mark)
    if body and rng.random() < 0.2:
        head += b"Expect: 100-continue\r\n"
    framed = chunked(rng, body) if body and rng.random() < 0.5 else with_length(body)
    return Asked(method, mark, body, head + framed)


async def check(caller: Peer, asked: Asked) -> None:
    """Takes an answer, which must be this request's."""
    head = await caller.head()
    while status_of(head) < 200:
        head = await caller.head()
    content = b""
    if field(head, "transfer-encoding") == "chunked":
        content = b"".join([piece async for piece in caller.chunks()])
    elif asked.method != b"HEAD":
        content = await caller.take(length_of(head))
    if status_of(head) in {200, 413} and asked.method != b"HEAD":
        assert content == asked.mark + (asked.body if status_of(head) == 200 else b"")
    else:
        assert status_of(head) in {200, 413, 503} or field(head, "x-raftreg-reason")


async def chat(rng: Random, caller: Peer, mark: bytes) -> None:
    """Speaks something else, and leaves."""
    ask = b"GET / HTTP/1.1\r\nHost: a\r\nX-Mark: %b\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"
    sent = bytes(rng.choice((10, 300_000)))
    caller.send(ask % mark + b"early" + sent)
    if status_of(await caller.head()) == 101:
        assert await caller.take(len(mark) + 5) == mark + b"early"
        await caller.take(rng.randrange(len(sent)))
    caller.reset()


async def wander(proxy: Rig, rng: Random, name: int) -> int:
    """Calls, some of them at once, leaves anywhere in some; gives how many were answered."""
    answered = 0
    caller = await proxy.caller()
    for at in range(CALLS):
        count = rng.choice((1, 1, 3))
        asked = [request(rng, b"<%d.%d.%d>" % (name, at, each)) for each in range(count)]
        data = b"".join(each.sent for each in asked)
        try:
            if rng.random() < 0.1:
                await chat(rng, caller, b"<%d.%d>" % (name, at))
            elif rng.random() < 0.15:
                caller.send(data[: rng.randrange(len(data))])
                await asyncio.sleep(0.01 * rng.random())
                rng.choice((caller.reset, caller.close))()
            else:
                caller.send(data)
                for each in asked:
                    await check(caller, each)
                    answered += 1
        except asyncio.IncompleteReadError, ConnectionError:
            caller.close()
        if caller.writer.is_closing():
            caller = await proxy.caller()
    return answered


async def test_random_peers_mix_up_no_calls_and_leak_nothing() -> None:
    """Each answer belongs to its request, and nothing takes effect twice that must not.

    In the end nothing is held, and no fault was logged.
    """
    rng = Random(11)
    faults: list[dict[str, Any]] = []
    begun: Counter[bytes] = Counter()
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: faults.append(context))
    files = len(os.listdir("/dev/fd"))  # noqa: PTH208 - a count is all that is wanted
    async with rig(*(moody(rng, begun) for _ in range(3)), api=SETTINGS, limits=LIMITS) as proxy:
        async with asyncio.TaskGroup() as tasks:
            callers = [tasks.create_task(wander(proxy, rng, each)) for each in range(CALLERS)]
        assert sum(each.result() for each in callers) > CALLERS
        proxy.leave()
        await proxy.connections(0)
        assert proxy.at_rest()
        began, ended = (
            sum(isinstance(each, kind) for each in proxy.told)
            for kind in (AttemptBegan, AttemptEnded)
        )
        assert began == ended
    # Without a mark it is a stranger's, who took the port for one that he had before.
    assert [mark for mark, times in begun.items() if mark[:5] == b"POST<" and times > 1] == []
    assert faults == []
    assert len(os.listdir("/dev/fd")) < files + 10  # noqa: PTH208 - loops open some of their own
    timers = [each for each in getattr(loop, "_scheduled", ()) if not each.cancelled()]
    assert len(timers) <= 1  # the wait just before
