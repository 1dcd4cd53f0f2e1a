"""Missing and drained hosts in the output of `raftreg status`."""

import pytest
from msgspec.structs import replace

from raftreg.problems.hosts import DrainedJson, HostsJson
from raftreg.problems.json import ProblemListJson
from raftreg_cli.status.problems import exit_code
from raftreg_cli.status.report import lines, shape
from tests.cli.status.test_report import _ALL_WELL


def seen_with(hosts, *, is_complete=True, **fields):
    return replace(_ALL_WELL, listing=ProblemListJson(is_complete, 0, (), hosts), **fields)


def test_missing_hosts_are_counted():
    seen = seen_with(HostsJson(missing=1))
    assert "Hosts     4 of 5 alive, 1 missing" in lines(seen)
    assert shape(seen)["hosts"] == {"total": 4, "silent": (), "missing": 1, "drained": []}


@pytest.mark.parametrize("is_complete", [True, False])
def test_drained_hosts_are_shown_and_are_no_problem(is_complete):
    drained = DrainedJson("a1", "stopped", "kernel"), DrainedJson("a2", "silent", "")
    seen = seen_with(
        HostsJson(drained=drained),
        is_complete=is_complete,
        silent_hosts=("a2",),
        maintenance=("host a2", "web on a3"),
    )
    text = "\n".join(lines(seen))
    assert "Hosts     3 of 5 alive, 2 in maintenance" in text
    assert "host a1 (stopped): kernel\n          host a2 (silent)\n          web on a3" in text
    assert exit_code(seen) == 0
