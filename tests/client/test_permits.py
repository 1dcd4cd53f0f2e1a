"""The holders of a semaphore, as a pure value changed by check-and-set."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.client.semaphore import Permits
from raftreg.errors import Conflict

pytestmark = pytest.mark.usefixtures("virtual_time")

SESSIONS = st.sampled_from([f"session-{i}" for i in range(6)])


@given(st.integers(1, 5), st.frozensets(SESSIONS))
def test_what_is_written_is_read(limit: int, holders: frozenset[str]) -> None:
    """Encoding and decoding are inverse, in the JSON of Consul."""
    value = Permits(limit, holders).encode()
    assert Permits.decode(value) == Permits(limit, holders)
    assert json.loads(value) == {"Limit": limit, "Holders": dict.fromkeys(holders, True)}


@given(
    st.integers(1, 4),
    st.lists(st.tuples(st.sampled_from(["take", "give", "die", "stale"]), SESSIONS), max_size=60),
)
def test_never_more_living_holders_than_the_limit(limit: int, steps: list[tuple[str, str]]) -> None:
    """Whatever contenders do, also with an old view: check-and-set keeps the living at the limit.

    The model is the registry: the key's value with its index, and the keys of the contenders.
    """
    value, index, contenders = Permits(limit).encode(), 1, set[str]()
    old = (value, index, frozenset(contenders))
    for step, session in steps:
        seen_value, seen_index, seen = old if step == "stale" else (value, index, contenders)
        old = (value, index, frozenset(contenders))
        if step == "die":
            contenders.discard(session)
            continue
        if step == "give":
            wanted: Permits | None = Permits.decode(value).released_by(session)
            contenders.discard(session)
        else:
            contenders.add(session)  # comes first: whoever sees the holder sees its key
            wanted = Permits.decode(seen_value).held_by(seen | {session}).acquired_by(session)
        if wanted is not None and seen_index == index:
            value, index = wanted.encode(), index + 1
        assert len(Permits.decode(value).held_by(contenders).holders) <= limit


@given(st.integers(1, 4), st.frozensets(SESSIONS), SESSIONS)
def test_taking_is_repeatable_and_giving_back_undoes_it(
    limit: int, holders: frozenset[str], session: str
) -> None:
    """Acquiring twice has no further effect; a release undoes the acquisition."""
    before = Permits(limit, holders)
    taken = before.acquired_by(session)
    if taken is None:
        assert len(holders) >= limit
        return
    assert session in taken.holders
    assert taken.acquired_by(session) == taken
    assert taken.released_by(session).holders == holders - {session}


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"5",
        b"{}",
        b'{"Limit":0}',
        b'{"Limit":1,"Holders":[]}',
        b"\xff",
        b'{"Limit":1,"Holders":{"\xff":true}}',
        b'{"Limit":1,"x":' + b"[" * 100_000,
    ],
    ids=range(8),
)
def test_what_is_no_semaphore_is_refused(value: bytes) -> None:
    """A key with other data is a conflict, not a crash."""
    with pytest.raises(Conflict):
        Permits.decode(value)


def test_holders_that_are_marked_as_gone_are_gone() -> None:
    """Consul's map of holders is of booleans; null is an empty one."""
    assert Permits.decode(b'{"Limit":2,"Holders":{"a":true,"b":false}}').holders == {"a"}
    assert Permits.decode(b'{"Limit":2,"Holders":null}').holders == frozenset()
