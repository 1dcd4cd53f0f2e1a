"""Memory, descriptors and disk space: how they are read, and which growth is a leak."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from jepsen_like.checkers.resources import GROWTH_MAX, NOTES_MIN, RESOURCES, check_resources
from jepsen_like.checkers.verdict import Valid
from jepsen_like.history import NEMESIS, Event, Type
from jepsen_like.resources import use_of

STEADY = {"pid": 7, "memory_bytes": 90 << 20, "descriptors": 30, "disk_bytes": 1 << 20}


def notes(more: Callable[[int], dict[str, int]], count: int = NOTES_MIN) -> list[Event]:
    """Return notes at intervals of 10 s, in which `n2` uses `more` than the steady `n1`."""
    return [
        Event(
            index=at,
            time_ns=at * 10**10,
            process=NEMESIS,
            type=Type.INFO,
            f=RESOURCES,
            value={"n1": STEADY, "n2": {k: v + more(at).get(k, 0) for k, v in STEADY.items()}},
        )
        for at in range(count)
    ]


@pytest.mark.parametrize("name", GROWTH_MAX)
def test_steady_growth_is_a_leak(name: str) -> None:
    verdict = check_resources(notes(lambda at: {name: at * GROWTH_MAX[name] // 20}))
    assert verdict.valid is Valid.FALSE
    assert [one.message.split()[:3] for one in verdict.anomalies] == [[name, "of", "n2"]]


def test_warming_up_and_peaks_are_no_leak() -> None:
    def more(at: int) -> dict[str, int]:
        return {"memory_bytes": min(at, 10) << 25, "descriptors": 500 if at == 58 else 0}

    verdict = check_resources(notes(more))
    assert verdict.valid is Valid.TRUE
    assert verdict.figures["descriptors_peak"] == 530
    assert verdict.figures["memory_bytes_growth"] == 0
    assert verdict.figures["process_lifetime_s_max"] == 590


def test_a_short_run_is_not_judged() -> None:
    assert check_resources(notes(lambda at: {"descriptors": at * 100}, NOTES_MIN - 1)) is None


def test_the_use_of_a_process_is_read(tmp_path: Path) -> None:
    (tmp_path / "backups").mkdir()
    (tmp_path / "backups" / "one").write_bytes(b"x" * 1000)
    with (tmp_path / "log").open("wb", buffering=0) as log:
        log.write(b"x" * 24)
        used = use_of(os.getpid(), tmp_path)
    assert used["disk_bytes"] == 1024
    assert used["descriptors"] >= 4
    assert used["memory_bytes"] > 10 << 20
    assert use_of(2**30, tmp_path) is None
