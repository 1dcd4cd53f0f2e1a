import msgspec
import pytest

from raftreg.errors import InvalidRequest
from raftreg.mesh.histogram import Histogram
from raftreg.mesh.rollout.legs import ROWS_MAX, Leg, LegRow, check


def row(**changed):
    latency = Histogram()
    latency.observe(0.01, 90)
    given = {
        "caller": "web",
        "service": "api",
        "route": "/",
        "leg": Leg.NEW,
        "calls": 100,
        "bad": 6,
        "refused": 2,
        "client_errors": 4,
        "latency": latency.to_wire(),
    }
    return LegRow(**(given | changed))


def test_valid_rows_pass_and_survive_the_wire():
    rows = [row(), row(leg=Leg.OLD), row(route="*")]
    check(rows)
    assert msgspec.json.decode(msgspec.json.encode(rows), type=list[LegRow]) == rows


@pytest.mark.parametrize(
    "rows",
    [
        [row(), row()],
        [row(calls=99)],
        [row(bad=-1, refused=-1, client_errors=11)],
        [row(refused=7)],
        [row(caller="w" * 257)],
        [row(route=str(number)) for number in range(ROWS_MAX + 1)],
    ],
)
def test_contradicting_rows_are_refused(rows):
    with pytest.raises(InvalidRequest, match=r"^legs: "):
        check(rows)
