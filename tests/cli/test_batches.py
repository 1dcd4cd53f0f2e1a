"""Rows are split into requests by their number and by their size as JSON."""

from hypothesis import given
from hypothesis import strategies as st

from raftreg_cli.batches import BATCH_BYTES_MAX, batches, json_bytes

#: A control character has six bytes in JSON.
ROWS = st.tuples(st.sampled_from("a\x01"), st.integers(0, BATCH_BYTES_MAX // 4))


@given(st.lists(ROWS, max_size=30), st.integers(1, 8))
def test_batches_have_all_rows_and_keep_the_limits(
    given: list[tuple[str, int]], rows_max: int
) -> None:
    """Only a single row may be larger than a batch."""
    rows = [character * number for character, number in given]
    found = list(batches(rows, rows_max))
    assert [row for batch in found for row in batch] == rows
    for batch in found:
        assert 1 <= len(batch) <= rows_max
        assert len(batch) == 1 or sum(map(json_bytes, batch)) <= BATCH_BYTES_MAX
