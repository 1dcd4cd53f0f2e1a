"""The memory of applied requests: once, bounded, and the same after a snapshot."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.raft import dedup
from raftreg.raft.dedup import AppliedRequests, Forgotten, of_server, owned

_CALLS = st.lists(
    st.tuples(st.sampled_from("pqr"), st.integers(1, 12), st.integers(0, 12)), max_size=60
)


def encode(result: int) -> bytes:
    """Results of these tests are small numbers."""
    return bytes([result])


@given(calls=_CALLS)
def test_a_request_takes_effect_once(calls: list[tuple[str, int, int]]) -> None:
    """Whatever is repeated in whatever order, nothing is new twice, and results stay the same."""
    applied, results = AppliedRequests(), dict[tuple[str, int], int]()
    for count, (proposer, sequence, low) in enumerate(calls):
        known, result = applied.seen(proposer, sequence)
        if (proposer, sequence) in results:
            assert known
            assert isinstance(result, Forgotten) or result == results[proposer, sequence]
        elif not known:
            results[proposer, sequence] = count
            applied.record(proposer, sequence, low, count)


@given(calls=_CALLS)
def test_results_are_forgotten_exactly_below_low(calls: list[tuple[str, int, int]]) -> None:
    """A result is kept while its proposer may ask for it, and is forgotten below its `low`."""
    applied, lows, results = AppliedRequests(), dict[str, int](), dict[tuple[str, int], int]()
    for count, (proposer, sequence, low) in enumerate(calls):
        if not applied.seen(proposer, sequence)[0]:
            applied.record(proposer, sequence, low, count)
            lows[proposer] = max(lows.get(proposer, 0), low)
            results[proposer, sequence] = count
    for (proposer, sequence), result in results.items():
        known, remembered = applied.seen(proposer, sequence)
        assert known
        if sequence >= lows[proposer]:
            assert remembered == result


@given(calls=_CALLS, more=_CALLS)
def test_a_snapshot_of_it_answers_as_it_does(
    calls: list[tuple[str, int, int]], more: list[tuple[str, int, int]]
) -> None:
    """Restored from its rows it decides all that follows in the same way."""
    applied = AppliedRequests()
    for count, (proposer, sequence, low) in enumerate(calls):
        applied.record(proposer, sequence, low, count)
    rows = applied.rows(encode)
    applied.record("later", 1, 0, 1)  # what comes after the call is not in the rows
    copy = AppliedRequests.from_rows(rows, lambda data: data[0])
    assert copy.seen("later", 1) == (False, None)
    copy.record("later", 1, 0, 1)
    for proposer, sequence, low in more:
        assert copy.seen(proposer, sequence) == applied.seen(proposer, sequence)
        for memory in (copy, applied):
            memory.record(proposer, sequence, low, 7)
    assert list(copy.rows(encode)) == list(applied.rows(encode))


def test_memory_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Beyond the limits the longest silent proposer and the lowest result are forgotten."""
    monkeypatch.setattr(dedup, "PROPOSERS_MAX", 3)
    monkeypatch.setattr(dedup, "RESULTS_MAX", 5)
    applied = AppliedRequests()
    for sequence in range(1, 11):
        applied.record("busy", sequence, 0, sequence)
    assert applied.seen("busy", 5) == (True, Forgotten())
    assert applied.seen("busy", 6) == (True, 6)
    for name in ("a", "b"):
        applied.record(name, 1, 0, 1)
    applied.record("busy", 11, 0, 11)
    applied.record("c", 1, 0, 1)
    assert len(applied) == 3
    assert applied.seen("a", 1) == (False, None)
    assert applied.seen("busy", 11) == (True, 11)


@pytest.fixture
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Three proposers and eight results for an owner."""
    monkeypatch.setattr(dedup, "PROPOSERS_MAX", 3)
    monkeypatch.setattr(dedup, "RESULTS_MAX", 5)
    monkeypatch.setattr(dedup, "OWNER_RESULTS_MAX", 8)


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("results", [1, 5])
def test_an_owner_displaces_only_its_own_requests(results: int) -> None:
    """Neither by many proposers nor by many results."""
    applied, others = AppliedRequests(), (of_server("s"), owned("admin", "p"), owned("web", "p"))
    for name in others:
        applied.record(name, 1, 0, 7)
    for number in range(100):
        for sequence in range(1, results + 1):
            applied.record(owned("blog", str(number)), sequence, 0, 1)
    assert [applied.seen(name, 1) for name in others] == [(True, 7)] * 3
    assert len(applied) == 3 + min(3, 8 // results)


@pytest.mark.usefixtures("small_limits")
def test_many_owners_displace_no_server() -> None:
    """Together they have twice the limits of one."""
    applied = AppliedRequests()
    applied.record(of_server("s"), 1, 0, 7)
    for number in range(100):
        applied.record(owned(str(number), "p"), 1, 0, 1)
    assert (len(applied), applied.seen(of_server("s"), 1)) == (7, (True, 7))


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("seed", range(20))
def test_a_restored_table_deletes_the_same_requests(seed: int) -> None:
    """Otherwise a repetition would take effect on some servers only."""
    rng, applied, copy = Random(seed), AppliedRequests(), AppliedRequests()
    for _ in range(300):
        name = rng.choice(["", "/", "a/", "b/", "c/"]) + rng.choice("pqrs")
        sequence = rng.randint(1, 30)
        low = rng.choice([0, 0, 0, sequence // 2])
        assert copy.seen(name, sequence) == applied.seen(name, sequence)
        for table in (applied, copy):
            if not table.seen(name, sequence)[0]:
                table.record(name, sequence, low, sequence)
        copy = AppliedRequests.from_rows(copy.rows(encode), lambda data: data[0])
    assert list(copy.rows(encode)) == list(applied.rows(encode))


def test_a_request_from_before_the_owners_is_known() -> None:
    """The same does not lead to the requests of a server, or of another owner."""
    applied = AppliedRequests()
    for name in ("p", of_server("s"), owned("admin", "q")):
        applied.record(name, 1, 0, 7)
    applied.record(owned("web", "p"), 2, 1, 8)
    assert applied.seen(owned("web", "p"), 1) == (True, 7)
    assert applied.seen(owned("web", "s"), 1) == applied.seen("s", 1) == (False, None)
    assert applied.seen(owned("web", "q"), 1) == (False, None)


def test_large_results_are_forgotten_and_their_requests_stay_known() -> None:
    """Deleted results no longer count."""
    applied, size_bytes = AppliedRequests(), dedup.LARGE_BYTES_MAX // 2
    applied.record("first", 1, 0, 7, size_bytes)
    for sequence in range(1, 10):
        applied.record("busy", sequence, sequence, 1, size_bytes // 2)
    assert applied.seen("first", 1) == (True, 7)
    applied.record("last", 1, 0, 8, size_bytes)
    assert (applied.seen("first", 1), applied.seen("last", 1)) == ((True, Forgotten()), (True, 8))
