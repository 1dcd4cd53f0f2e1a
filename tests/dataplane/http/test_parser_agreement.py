"""Other parsers agree on what the proxy forwards, whatever it received and however it was split."""

import asyncio
from collections.abc import Callable, Sequence

from hypothesis import example, given
from hypothesis import strategies as st

from tests.dataplane.http.memory import OK, Connections, Message, answers, got, passed

#: Lines that smuggle, and lines that carry.
LINES = (
    b"Host: a",
    b"Content-Length: 5",
    b"Content-Length: 0",
    b"Content-Length:5",
    b"content-length: 05",
    b"Content-Length : 5",
    b"Content-Length: 5, 5",
    b"Transfer-Encoding: chunked",
    b"Transfer-Encoding: Chunked",
    b"Transfer-Encoding:\tchunked",
    b"Transfer-Encoding: chunked, chunked",
    b"Transfer-Encoding: x",
    b"X: y",
    b" folded",
    b"\tfolded",
    b"X: \xff\xfe",
    b"X: a\nTransfer-Encoding: chunked",
    b"X: a\rTransfer-Encoding: chunked",
    b"Connection: close",
    b"Connection: keep-alive, X",
    b"Connection: transfer-encoding",
    b"Expect: 100-continue",
    b"TE: trailers",
    b"",
)
BODIES = (
    b"",
    b"hello",
    b"5\r\nhello\r\n0\r\n\r\n",
    b"5;a=b\r\nhello\r\n0\r\nX-T: 1\r\n\r\n",
    b"0005\r\nhello\r\n00\r\n\r\n",
    b"5\r\nhello\r\n0\r\nContent-Length: 3\r\n\r\n",
    b"5\nhello\n0\n\n",
    b"0\r\n\r\nGET /inner HTTP/1.1\r\nHost: a\r\n\r\n",
)
FIRST = (
    b"GET / HTTP/1.1",
    b"POST /a?b HTTP/1.1",
    b"HEAD / HTTP/1.1",
    b"POST http://b/c HTTP/1.1",
    b"POST / HTTP/1.0",
    b"OPTIONS * HTTP/1.1",
    b"post / HTTP/1.1",
)


def request(first: bytes, lines: Sequence[bytes], body: bytes) -> bytes:
    """Its bytes."""
    return b"\r\n".join((first, *lines, b"", body))


one = st.builds(
    request,
    st.sampled_from(FIRST),
    st.lists(st.sampled_from(LINES), max_size=4).map(lambda lines: [b"Host: a", *lines]),
    st.sampled_from(BODIES),
)
streams = st.lists(one, min_size=1, max_size=3).map(b"".join)


def pieces(data: bytes, cuts: Sequence[int]) -> list[bytes]:
    """The bytes, cut at these places."""
    places = sorted({cut % (len(data) + 1) for cut in cuts})
    return [data[a:b] for a, b in zip([0, *places], [*places, len(data)], strict=True) if a < b]


@given(streams, st.lists(st.integers(0, 2000), max_size=6))
@example(
    b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
    [61, 62],
)
def test_one_meaning(stream: bytes, cuts: list[int]) -> None:
    """Two other parsers find one request in each that is sent on; cuts make no difference."""
    whole = passed([stream])
    assert passed(pieces(stream, cuts)) == whole


def _each(data: bytes, check: Callable[[list[bytes]], None]) -> None:
    for at in range(1, len(data)):
        check([data[:at], data[at:]])
    check([data[at : at + 1] for at in range(len(data))])


def test_every_cut() -> None:
    """Wherever two requests are cut in two, and when they come byte by byte, they are the same."""
    stream = (
        b"PUT /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
        b"5;x\r\nhello\r\n1\r\n!\r\n0\r\nX-T: 1\r\n\r\n"
        b"POST /b HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi"
    )
    whole = passed([stream])
    assert [each.body for each in whole] == [b"hello!", b"hi"]

    def check(reads: list[bytes]) -> None:
        assert passed(reads) == whole

    _each(stream, check)


async def test_instance_that_reads_slowly() -> None:
    """An instance that has answered without reading the whole request gets no further request."""
    async with asyncio.TaskGroup() as tasks:
        made = Connections(tasks)
        made.ask([b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx"], answer=b"")
        made.instance.protocol.pause_writing()
        made.instance.protocol.data_received(OK)
        assert answers(bytes(made.caller.written))[0].first == "200"
        assert made.instance.closed
        made.end()


ANSWER_FIRST = (
    b"HTTP/1.1 200 OK",
    b"HTTP/1.0 200 OK",
    b"HTTP/1.1 204 No",
    b"HTTP/1.1 304 Not",
    b"X",
)
answer_lines = st.lists(st.sampled_from([line for line in LINES if line != b"Host: a"]), max_size=3)
one_answer = st.builds(
    request, st.sampled_from(ANSWER_FIRST), answer_lines, st.sampled_from(BODIES)
)
replies = st.lists(one_answer, min_size=1, max_size=2).map(b"".join)


@given(replies, st.lists(st.integers(0, 500), max_size=6))
def test_one_answer(reply: bytes, cuts: list[int]) -> None:
    """Whatever an instance says, its caller gets one answer, or the end of the connection."""
    found, ended = got([reply])
    again, again_ended = got(pieces(reply, cuts))
    assert ended or len(found) == 1
    assert again_ended or len(again) == 1
    if not ended and not again_ended:  # what is bad behind a head may be seen before or after it
        assert _without_reasons(again) == _without_reasons(found)


def _without_reasons(found: Sequence[Message]) -> list[bytes]:
    """Bodies; of several faults in one answer the first to be seen is told."""
    return [b"" if each.first == "502" else each.body for each in found]
