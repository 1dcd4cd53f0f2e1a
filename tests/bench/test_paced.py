import socket
import threading
from collections.abc import Iterator

import pytest

from bench.generator import paced
from bench.generator.jobs import PacedJob

HEAD_END = b"\r\n\r\n"
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
BUSY = b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    """Takes connections of a generator."""
    with socket.create_server(("127.0.0.1", 0)) as made:
        made.settimeout(20)
        yield made


def _job(listener: socket.socket, connections: int, requests: int) -> PacedJob:
    port = listener.getsockname()[1]
    return PacedJob(
        address=f"127.0.0.1:{port}",
        per_s=200.0,
        connections=connections,
        seconds=requests / 200.0,
        warmup_s=0.0,
    )


def _answer_last_first(listener: socket.socket, answers: list[bytes]) -> None:
    """Waits for a request on each of as many connections, then answers the last one first."""
    taken = [listener.accept()[0] for _ in answers]
    for one in taken:
        assert one.recv(1000).endswith(HEAD_END)
    for one, answer in zip(reversed(taken), answers, strict=True):
        one.sendall(answer)
    for one in taken:
        assert one.recv(1000) == b""
        one.close()


@pytest.mark.parametrize(("second", "good"), [(ANSWER, 3), (BUSY, 2)])
def test_requests_do_not_wait_for_answers(
    listener: socket.socket, second: bytes, good: int
) -> None:
    """All are sent before the first is answered; other answers than good ones are counted apart."""
    answers = [ANSWER, second, ANSWER]
    server = threading.Thread(target=_answer_last_first, args=(listener, answers))
    server.start()
    tally = paced.run(_job(listener, 3, 3))
    server.join()
    assert (tally.answers, sum(tally.failures.values())) == (good, 3 - good)


def test_connection_that_breaks_is_an_error(listener: socket.socket) -> None:
    """A server that leaves does not make a quick answer."""

    def leave() -> None:
        listener.accept()[0].close()

    server = threading.Thread(target=leave)
    server.start()
    with pytest.raises(ConnectionError):
        paced.run(_job(listener, 1, 2))
    server.join()
