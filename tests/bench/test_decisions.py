from bench.decisions import time_decisions


def test_each_guard_has_a_row() -> None:
    """The first row has all decisions together, with a sample for each turn."""
    whole, *parts = time_decisions(2)
    assert len(whole.samples) == 2
    assert whole.median > 0
    assert {part.name for part in parts} == {
        "of it the breaker",
        "of it outlier ejection",
        "of it learned waits",
        "of it metrics",
        "of it the bulkhead",
    }
