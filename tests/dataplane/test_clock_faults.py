"""A wrong clock breaks connections; the log and the response name it."""

import ssl

import pytest
from structlog.testing import capture_logs

from raftreg.dataplane.clock_faults import clock_fault
from raftreg.mesh.clock_offset import Validity, offset_text, span_text
from tests.dataplane.http.pair import between
from tests.dataplane.http.rig import echo, field, status_of
from tests.support.waiting import eventually

DAY_S = 86_400.0
NOW_S = 1_800_000_000.0
#: Signed a day ago, for three days.
OWN = Validity(NOW_S - DAY_S - 60, NOW_S + 2 * DAY_S)


async def test_a_clock_that_is_ten_days_ahead_is_named() -> None:
    """In the answer, and in the logs of both sidecars."""
    with capture_logs() as told:

        def differ() -> dict[str, str]:
            return {
                each["service"]: each["reason"] for each in told if each["event"] == "clocks_differ"
            }

        async with between(echo, api_block={}, behind_s=10 * DAY_S) as (calling, _):
            head, body = await calling.ask(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            await eventually(lambda: len(differ()) == 2)
    assert (status_of(head), field(head, "x-raftreg-reason")) == (502, "upstream-failed")
    off = "10 days ahead of the registry's"
    assert off in body.decode()
    assert {each["service"] for each in told if each["event"] == "clock_off"} == {"web", "api"}
    assert off in differ()["web"]
    assert "has expired" in differ()["api"]


def verification(code: int) -> ssl.SSLCertVerificationError:
    """Create the error for a peer's certificate that this host rejects."""
    found = ssl.SSLCertVerificationError(1, "certificate verify failed")
    found.verify_code = code
    return found


def alert(name: str) -> ssl.SSLError:
    """Create the error for an alert of the peer, in OpenSSL's words."""
    return ssl.SSLError(1, f"[SSL] ssl/tls alert {name} (_ssl.c:1)")


@pytest.mark.parametrize(
    ("error", "own", "says"),
    [
        (verification(10), OWN, "has expired by this host's clock; is that clock right?"),
        (verification(9), OWN, "is not valid yet by this host's clock; is"),
        (verification(9), Validity(OWN.starts_s, OWN.ends_s, -7200.0), "is 2 hours behind the"),
        (verification(18), OWN, ""),
        (alert("certificate expired"), OWN, "one of the two clocks is off by 2 days or more"),
        (alert("certificate expired"), Validity(0.0, 9.0), "which has expired"),
        (alert("bad certificate"), OWN, "two clocks is off by 1 day or more"),
        (alert("unknown ca"), OWN, ""),
    ],
)
def test_faults_of_a_handshake(error: ssl.SSLError, own: Validity, says: str) -> None:
    """Both ends can tell by how much, from the bounds of their own certificate."""
    found = clock_fault(error, own, NOW_S)
    assert (says in found) if says else not found


@pytest.mark.parametrize(
    ("own", "offset_s"),
    [
        (OWN, 0.0),
        (Validity(NOW_S - 60 - 10 * DAY_S, NOW_S - 7 * DAY_S), 10 * DAY_S),
        (Validity(NOW_S - 60 + DAY_S, NOW_S + 4 * DAY_S), -DAY_S),
        (Validity(OWN.starts_s, OWN.ends_s, 5.0), 0.0),
        (Validity(OWN.starts_s, OWN.ends_s, 3600.0), 3600.0),
    ],
)
def test_the_offset_of_this_host(own: Validity, offset_s: float) -> None:
    """As the agent has measured it, or else by a certificate that can't be out of bounds."""
    assert own.offset_s(NOW_S) == offset_s


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0.2, "0 seconds"), (1, "1 second"), (59.6, "1 minute"), (5400, "2 hours"), (82800, "1 day")],
)
def test_times_in_words(seconds: float, text: str) -> None:
    """A duration is given in one unit."""
    assert span_text(seconds) == text
    assert offset_text(-seconds) == f"{text} behind the registry's"
