"""Parts of workloads that no run without faults reaches."""

from collections.abc import AsyncIterator, Mapping
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from jepsen_like.client import NoResponse, NotSent, Response
from jepsen_like.history import Type
from jepsen_like.workloads import WORKLOADS
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.once import Once
from jepsen_like.workloads.register import Register
from jepsen_like.workloads.steps import Ended
from jepsen_like.workloads.viewfeed import Frame, Position, StreamSession, frames
from tests.jepsen.lying import LyingClient

# -- the stream ------------------------------------------------------------------------------------


def _frame(kind: str, index: int, *rows: tuple[str, int], epoch: str = "") -> bytes:
    deltas = [
        ["service", "host", name, index, {"id": name, "modify_index": at, "meta": {"value": "1"}}]
        for name, at in rows
    ]
    fields: dict[str, Any] = {"kind": kind, "index": index}
    if rows:
        fields["deltas"] = deltas
    if epoch:
        fields["epoch"] = epoch
    data = msgspec.msgpack.encode(fields)
    return len(data).to_bytes(4, "big") + data


async def _read(data: bytes, cuts: list[int]) -> list[Frame]:
    async def chunks() -> AsyncIterator[bytes]:
        last = 0
        for cut in sorted(cuts):
            yield data[last:cut]
            last = cut
        yield data[last:]

    return [frame async for frame in frames(chunks())]


def _session(since: Position, told: list[Frame]) -> StreamSession:
    session = StreamSession(since)
    for frame in told:
        session.take(frame)
    return session


STREAM = b"".join(
    [
        _frame("reset", 9, epoch="e"),
        _frame("deltas", 7, ("b", 7), ("a", 3)),
        _frame("deltas", 7, ("d", 2), ("c", 5)),
        _frame("deltas", 8, ("e", 8)),
        _frame("beat", 9),
        _frame("deltas", 10, ("f", 10)),
    ]
)


@given(st.lists(st.integers(0, len(STREAM))))
async def test_frames_can_be_cut_anywhere(cuts: list[int]) -> None:
    """An incomplete frame at the end is ignored."""
    whole = await _read(STREAM, [])
    assert await _read(STREAM, cuts) == whole
    assert await _read(STREAM[:-1], cuts) == whole[:-1]


async def test_new_rows_of_a_reset_are_in_order_of_time() -> None:
    """The tables are in order of names. Rows that the client had are left out."""
    session = _session(Position(3, "old"), await _read(STREAM, []))
    assert [(name, at) for name, _, at in session.rows] == [("c", 5), ("b", 7), ("e", 8), ("f", 10)]
    assert (session.settled, session.position) == (True, Position(10, "e"))


async def test_an_incomplete_reset_is_ignored() -> None:
    """Before the first beat more content may follow."""
    session = _session(Position(3, "old"), (await _read(STREAM, []))[:4])
    assert (session.settled, session.rows) == (False, [])


async def test_a_resumed_stream_is_unchanged() -> None:
    """Repetitions and falling indexes are left for the checker."""
    data = _frame("resume", 5, epoch="e") + _frame("deltas", 6, ("a", 6)) * 2 + _frame("beat", 4)
    session = _session(Position(5, "e"), await _read(data, []))
    assert [at for _, _, at in session.rows] == [6, 6]
    assert session.position.index == 4


@pytest.mark.parametrize("data", [b"\xff" * 8, b"\x00\x00\x00\x01\xc1"], ids=["huge", "nonsense"])
async def test_a_malformed_stream_ends_the_operation(data: bytes) -> None:
    """Examples are a frame over the limit, and one that can't be decoded."""
    with pytest.raises(Ended):
        await _read(data, [])


# -- outcomes --------------------------------------------------------------------------------------


class Scripted(LyingClient):
    """Does to each request what comes next in a script."""

    def __init__(self, *script: Response | Exception) -> None:
        self.script = list(script)
        self.sent: list[tuple[str, str, Mapping[str, str]]] = []

    async def request(
        self,
        node: str,
        method: str,
        path: str,
        *,
        params: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        timeout_s: float = 5.0,
    ) -> Response:
        """See `Client.request`."""
        self.sent.append((method, path, dict(headers or {})))
        told = self.script.pop(0)
        if isinstance(told, Exception):
            raise told
        return told


def _ok(body: str, index: int = 7) -> Response:
    return Response(200, {"x-consul-index": str(index)}, body.encode())


def _context(client: Scripted) -> Context:
    return Context(client=client, servers=("n1", "n2"), agents=(), rng=Random(1), worker=0)


UNKNOWN = Response(503, {"x-raftreg-error": "unknown_outcome"}, b"")
NO_LEADER = Response(500, {"x-raftreg-error": "no_leader"}, b"No cluster leader")


@pytest.mark.parametrize(
    ("told", "expected"),
    [
        (_ok("true"), Type.OK),
        (NotSent("refused"), Type.FAIL),
        (NoResponse("cut off"), Type.INFO),
        (UNKNOWN, Type.INFO),
        (NO_LEADER, Type.FAIL),
        (Response(500, {}, b"Internal error"), Type.INFO),
        (_ok("who knows"), Type.INFO),
    ],
)
async def test_a_write_ends_by_its_response(told: Response | Exception, expected: Type) -> None:
    """It is FAIL only if it certainly had no effect, and has the index of the response."""
    completion = await Register().invoke(_context(Scripted(told)), Invocation("write", "k0", 1))
    assert completion.type is expected
    assert completion.raft_index == (7 if expected is Type.OK else None)


@pytest.mark.parametrize("told", [NoResponse("cut off"), UNKNOWN, NO_LEADER, _ok("who knows")])
async def test_a_read_without_a_response_fails(told: Response | Exception) -> None:
    """Its effect is not unknown, so the process can continue."""
    invocation = Invocation("read", "k0", "default")
    completion = await Register().invoke(_context(Scripted(told)), invocation)
    assert completion.type is Type.FAIL


async def test_a_cas_fails_with_its_read() -> None:
    """Nothing was written yet."""
    invocation = Invocation("cas", "k0", [1, 2])
    completion = await Register().invoke(_context(Scripted(NoResponse("cut off"))), invocation)
    assert completion.type is Type.FAIL


async def _appended(*script: Response | Exception) -> tuple[Completion, Scripted]:
    client = Scripted(*script)
    return await Once().invoke(_context(client), Invocation("append", "rows", 1)), client


async def test_a_write_is_repeated_under_one_name_until_it_is_known() -> None:
    """A definite failure of a later attempt does not end it: an earlier one may have worked."""
    script = (NoResponse("cut off"), NO_LEADER, NotSent("refused"), UNKNOWN, _ok("true"))
    completion, client = await _appended(*script)
    assert (completion.type, completion.raft_index) == (Type.OK, 7)
    names = {headers["X-Raftreg-Request-Id"] for _, _, headers in client.sent}
    assert (len(names), len(client.sent)) == (1, len(script))


async def test_the_patience_with_an_unknown_outcome_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    """INFO when any attempt may have had its effect, FAIL when none can."""
    monkeypatch.setattr("jepsen_like.workloads.once.PATIENCE_S", 0.0)
    assert (await _appended(NO_LEADER))[0].type is Type.FAIL
    assert (await _appended(UNKNOWN))[0].type is Type.INFO


async def test_a_key_that_was_written_twice_is_read_twice() -> None:
    """Its id is returned for both of its indexes."""
    rows = [
        {"Key": f"jepsen/once/rows/{name}", "CreateIndex": create, "ModifyIndex": modify}
        for name, create, modify in ((1, 3, 9), (2, 5, 5))
    ]
    client = Scripted(_ok(msgspec.json.encode(rows).decode()))
    completion = await Once().invoke(_context(client), Invocation("read", "rows"))
    assert completion.value == [1, 2, 1]


@pytest.mark.parametrize("name", WORKLOADS)
async def test_a_seed_gives_the_same_operations_again(name: str) -> None:
    """The simulator replays a run from its seed alone."""

    def run() -> list[Invocation]:
        workload = WORKLOADS[name]()
        context = _context(Scripted())
        context.agents = ("a1", "a2")
        return [workload.next(context) for _ in range(50)]

    assert run() == run()
