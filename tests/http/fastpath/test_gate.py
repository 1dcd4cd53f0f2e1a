"""Batches of reads, and bounds of the router's tables."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from raftreg.errors import NoLeader, RaftregError
from raftreg.http.fastpath import router as router_module
from raftreg.http.fastpath.gate import ReadGate
from raftreg.http.fastpath.router import Caller, FastEndpoint, FastRouter, HeaderCache
from raftreg.http.params import query_from


class Reader:
    """A route that is its own caller."""

    def __init__(self) -> None:
        self.gzip = False
        self.body = b""
        self.began_s = 0.0
        self.on_gone: Callable[[], None] | None = None
        self.said: list[RaftregError | None] = []
        self.aborted = False

    def confirmed(self, caller: Caller, error: RaftregError | None) -> None:
        """Record the result."""
        assert caller is self
        self.said.append(error)

    def serve(self, caller: Caller) -> bool:
        """Never called here."""
        raise AssertionError

    def reply(self, answer: bytes, tail: bytes = b"") -> None:
        """Never called here."""
        raise AssertionError

    def wait(self, on_gone: Callable[[], None]) -> bool:
        """Never called here."""
        raise AssertionError

    def abort(self) -> None:
        """Record the call."""
        self.aborted = True


class Broken(Reader):
    """A reader that raises an exception."""

    def confirmed(self, caller: Caller, error: RaftregError | None) -> None:
        """Raise an unexpected exception."""
        raise ZeroDivisionError


class Rounds:
    """A gate whose confirmations end when the test says so."""

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self.begun: list[asyncio.Future[None]] = []
        self._tasks = tasks
        self.gate = ReadGate(self._confirm, self._spawn)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> object:
        return self._tasks.create_task(work)

    async def _confirm(self) -> None:
        self.begun.append(asyncio.get_running_loop().create_future())
        await self.begun[-1]

    def join(self, *readers: Reader) -> None:
        """Add readers to the gate."""
        for reader in readers:
            self.gate.join(reader, reader)

    async def running(self, number: int) -> asyncio.Future[None]:
        """Wait until the confirmation with this number has started, and return it."""
        while len(self.begun) < number:  # noqa: ASYNC110 - no event tells of it
            await asyncio.sleep(0)
        return self.begun[number - 1]


async def test_a_read_joins_the_next_confirmation() -> None:
    """Reads of one turn share a confirmation.

    Reads that arrive while it runs are in the next one.
    """
    first, second, late = Reader(), Reader(), Reader()
    async with asyncio.TaskGroup() as tasks:
        rounds = Rounds(tasks)
        rounds.join(first, second)
        one = await rounds.running(1)
        rounds.join(late)
        one.set_result(None)
        two = await rounds.running(2)
        assert (first.said, second.said, late.said) == ([None], [None], [])
        two.set_result(None)
    assert late.said == [None]
    assert len(rounds.begun) == 2


async def test_a_failed_confirmation_affects_its_own_batch() -> None:
    """Later reads get a confirmation of their own."""
    first, late = Reader(), Reader()
    async with asyncio.TaskGroup() as tasks:
        rounds = Rounds(tasks)
        rounds.join(first)
        one = await rounds.running(1)
        rounds.join(late)
        error = NoLeader("No cluster leader")
        one.set_exception(error)
        (await rounds.running(2)).set_result(None)
    assert (first.said, late.said) == ([error], [None])


async def test_a_bug_takes_one_connection_and_not_the_process() -> None:
    """Of one reader, or of a whole round; others are answered."""
    broken, sound, cut = Broken(), Reader(), Reader()
    async with asyncio.TaskGroup() as tasks:
        rounds = Rounds(tasks)
        rounds.join(broken, sound)
        (await rounds.running(1)).set_result(None)
        rounds.join(cut)
        (await rounds.running(2)).set_exception(ZeroDivisionError())
    assert broken.aborted
    assert sound.said == [None]
    assert cut.aborted


def test_tables_are_bounded_in_number_and_size(monkeypatch: pytest.MonkeyPatch) -> None:
    """However many different requests come, and however long they are."""
    monkeypatch.setattr(router_module, "LINES_BYTES_MAX", 30_000)
    monkeypatch.setattr(router_module, "BLOCKS_BYTES_MAX", 15_000)
    router = FastRouter([FastEndpoint(b"GET", b"/a", lambda _name, _text: Reader())])
    heads = HeaderCache(lambda _host: True)
    for number in range(50):
        assert router.route(b"GET /a%d HTTP/1.1" % number) is not None
    assert 10 < len(router.lines) < 20
    long = b"x" * 4000
    assert router.route(b"GET /a" + long + b" HTTP/1.1") is not None
    assert heads.read(b"\r\nHost: x\r\nUser-Agent: " + long + b"\r\n\r\n") is not None
    assert max(map(len, router.lines.recent)) <= router_module.LINE_KEPT_BYTES_MAX
    assert not heads.known
    blocks = [b"\r\nHost: x\r\nX-Consul-Token: %040d\r\n\r\n" % number for number in range(50)]
    for block in blocks:
        assert heads.read(block) is not None
    assert list(dict(heads.known.items())) == blocks[-len(heads.known) :]
    assert 10 < len(heads.known) < 20


def test_a_watch_leaves_only_its_last_index_in_the_caches() -> None:
    router = FastRouter([FastEndpoint(b"GET", b"/v1/", lambda _name, text: query_from(text))])
    for index in range(34_000):
        line = b"GET /v1/health/service/web?stale&index=%d HTTP/1.1" % index
        assert router.route(line)["index"] == str(index)
    assert len(router.lines) == 1
    assert router.route(line) is router.route(line)
    assert query_from("stale&index=1") is not query_from("stale&index=1")


async def test_a_paced_gate_saves_up_confirmations_for_a_second_only(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A few requests never wait; a steady flow of them shares fewer confirmations."""
    waits: list[float] = []

    async def sleep(seconds: float) -> None:
        waits.append(seconds)

    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: 100.0)
    monkeypatch.setattr(asyncio, "sleep", sleep)
    gate = ReadGate(lambda: sleep(0), lambda _: None, every_s=0.25)
    for _ in range(6):
        await gate._pace()
    monkeypatch.undo()
    assert waits == [0.25, 0.5]
