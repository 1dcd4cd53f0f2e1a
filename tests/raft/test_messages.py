"""A message with a missing or wrong field never reaches PySyncObj."""

import math
from typing import Any

import pytest

from raftreg.raft.errors import ProtocolViolation
from raftreg.raft.messages import check_fields

HEAD = {"type": "append_entries", "term": 2, "commit_index": 2**64 - 1, "time_ms": 5}
APPEND = {**HEAD, "prevLogIdx": None, "prevLogTerm": 1, "entries": [[b"\x00a", 4, 2]]}
RELAYED = {"type": "relayed", "from": "a", "to": "b", "run": "r", "to_run": "s", "message": HEAD}


@pytest.mark.parametrize(
    "message",
    [
        APPEND,
        RELAYED,
        {**APPEND, "times": [1, -math.inf, 0.0, "of a later version"], "new": []},
        {**HEAD, "serialized": None},
        {**HEAD, "serialized": [b"", True, False, "name"]},
        {"type": "answer", "id": 1, "code": "no_leader", "error": ""},
        {"type": "of a later version"},
    ],
)
def test_valid_messages_and_those_of_later_versions_pass(message: dict[str, Any]) -> None:
    before = repr(message)
    check_fields("a", message)
    assert repr(message) == before


@pytest.mark.parametrize(
    ("message", "field", "wrong"),
    [
        (APPEND, "term", [-1, True, 2.0, "2", None]),
        (APPEND, "entries", [None, [["AGE=", 4, 2]], [[b"a", 4]], [[b"a", 4, 2, 0]], {}]),
        (APPEND, "time_ms", [None, -1, 1.5]),
        (APPEND, "times", [None, [1.0, 1.0], [math.inf, 1, 1], [1, math.inf, 1], [1, 1, -1]]),
        (APPEND, "times", [[math.nan, 1, 1], [1, math.nan, 1], [1, 1, math.nan], ["1", 1, 1]]),
        (HEAD, "serialized", [b"", [b"", 1, 0, "name"], ["", True, False, "name"]]),
        (RELAYED, "from", [b"a", 1]),
        (RELAYED, "message", [{}, {"type": 1}, ["append_entries"]]),
    ],
)
def test_a_wrong_field_is_named(message: dict[str, Any], field: str, wrong: list[Any]) -> None:
    for value in wrong:
        with pytest.raises(ProtocolViolation, match=field):
            check_fields("a", {**message, field: value})


@pytest.mark.parametrize("field", ["term", "commit_index", "prevLogTerm", "entries"])
def test_a_missing_field_is_named(field: str) -> None:
    with pytest.raises(ProtocolViolation, match=field):
        check_fields("a", {name: value for name, value in APPEND.items() if name != field})
