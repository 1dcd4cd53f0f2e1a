"""Every request of the table gets the same answer from raftreg and from the real Consul.

A difference that is meant stands in the table with its reason, one that is a fault as such. Both
are removed from the table when the difference is gone: this test says so.
"""

from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase

import msgspec
import pytest

from tests.compat.compare import differences
from tests.compat.requests import Request
from tests.compat.sides import Answer, Side
from tests.compat.table import CHAPTERS

Sides = tuple[Side, Side]


@pytest.mark.parametrize("chapter", CHAPTERS)
def test_answers_are_the_same(sides: Sides, chapter: str) -> None:
    """Both sides give the same responses to one chapter of the table, in its order."""
    found = [line for request in CHAPTERS[chapter] for line in _compared(sides, request)]
    assert not found, "\n".join(found)


def _compared(sides: Sides, request: Request) -> Iterator[str]:
    """Sends a request to both sides; gives a line for each surprise."""
    answers = [_asked(side, request) for side in sides]
    lines = list(differences(sides, request, (answers[0], answers[1])))
    known = {**request.meant, **request.fault}
    yield from (f"{request}\n    {line}" for line in lines if not _matching(line, tuple(known)))
    for place in known:
        if not any(_matching(line, [place]) for line in lines):
            yield f"{request}\n    {place} is the same now: take it out of the table"


def _asked(side: Side, request: Request) -> Answer:
    answer = side.request(*request.sent(side.kept), request.headers)
    if request.keep:
        side.kept[request.keep] = msgspec.json.decode(answer.body)["ID"]
    return answer


def _matching(line: str, places: Sequence[str]) -> bool:
    return any(fnmatchcase(line.partition(": ")[0], place) for place in places)
