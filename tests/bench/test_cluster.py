"""Addresses of the benchmarks' clusters."""

from pathlib import Path

from bench.cluster import claimed_layout


def test_two_runs_get_different_addresses_before_either_listens(tmp_path: Path) -> None:
    with claimed_layout(tmp_path, 1) as first, claimed_layout(tmp_path, 1) as second:
        addresses = {host.address for host in (*first.hosts, *second.hosts)}
    assert len(addresses) == 8
