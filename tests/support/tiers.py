"""Tiers of tests by their kind, and their distribution to processes. A plugin of pytest.

* **Unit tests** run in the process of pytest, with real servers and sockets where they need them.
* **System tests** start raftreg's processes or other programs, or simulate whole clusters. They are
  in `SYSTEM_FOLDERS`, use one of `SYSTEM_FIXTURES`, or have the mark `system`.
* **Smoke tests** are a few system tests of one real cluster, with the mark `smoke`.

`--quick` selects unit tests and smoke tests.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from xdist.scheduler import LoadGroupScheduling

TESTS = Path(__file__).parents[1]
SMOKE_FOLDER = "e2e"
SYSTEM_FOLDERS = {
    *("bench", "compat", "deploy", "docs", SMOKE_FOLDER, "envoy", "examples", "jepsen", "openapi"),
    *("sim", "ui"),
}
SYSTEM_FIXTURES = {"raftreg", "etcd_url"}
#: Fixtures that take seconds to start. All tests that use one run in the same process.
SHARED_FIXTURES = ("shared_cluster", "shared_registry", "browser", "started", "shared")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option `--quick`."""
    parser.addoption("--quick", action="store_true", help="only unit tests and smoke tests")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import the modules of system tests for a quick run."""
    is_left_out = _folder(collection_path) in SYSTEM_FOLDERS - {SMOKE_FOLDER}
    return True if is_left_out and config.getoption("quick") else None


def pytest_itemcollected(item: pytest.Function) -> None:
    """Mark a system test, and its group for pytest-xdist."""
    if _folder(item.path) in SYSTEM_FOLDERS or SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker("system")
    if shared := next((name for name in SHARED_FIXTURES if name in item.fixturenames), None):
        item.add_marker(pytest.mark.xdist_group(shared))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave system tests out of a quick run."""
    if config.getoption("quick"):
        items[:] = [
            item
            for item in items
            if item.get_closest_marker("smoke") or not item.get_closest_marker("system")
        ]


class _GroupsAndModules(LoadGroupScheduling):
    """Keeps the tests of a module together, too.

    They share its fixtures, and the scheduler's time per test grows with the number of groups.
    """

    def _split_scope(self, nodeid: str) -> str:
        return super()._split_scope(nodeid).partition("::")[0]


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> LoadGroupScheduling | None:
    """Extend `--dist loadgroup`."""
    return _GroupsAndModules(config, log) if config.getoption("dist") == "loadgroup" else None


def _folder(path: Path) -> str:
    """Return the first part of a path below tests/; "" for other paths."""
    return path.relative_to(TESTS).parts[0] if TESTS in path.parents else ""
