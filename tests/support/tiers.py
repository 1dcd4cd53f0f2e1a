"""Tiers of tests by their kind, and their order. A plugin of pytest.

* **Unit tests** run in the process of pytest, with real servers and sockets where they need them.
* **System tests** start raftreg's processes or other programs, or simulate whole clusters. They are
  in `SYSTEM_FOLDERS`, use one of `SYSTEM_FIXTURES`, or have the mark `system`.
* **Smoke tests** are a few system tests of one real cluster, with the mark `smoke`.
* **Lab tests** need a kubelet or a container engine. They exist only within `tests/lab/lab.sh`.

`--quick` selects unit tests and smoke tests.
"""

from __future__ import annotations

import functools
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
#: The directory of the lab, which exists only in its mount namespace.
LAB = Path("/run/raftreg-lab")
SMOKE_FOLDER = "e2e"
SYSTEM_FOLDERS = {
    *("bench", "compat", "deploy", "docs", SMOKE_FOLDER, "envoy", "examples", "jepsen", "openapi"),
    *("hosts", "kubernetes", "lab", "sim", "ui"),
}
SYSTEM_FIXTURES = {"raftreg", "etcd_url"}
#: Fixtures that run servers for many tests. They end after the last test in a row that uses them:
#: idle processes take CPU time, and servers on a shared event loop stand still during other tests.
SERVER_FIXTURES = (
    *("shared_cluster", "shared_registry", "browser_session", "started", "shared"),
    "control_plane",
)
#: Fixtures that take seconds to start. Their tests run one after the other, so that
#: `--dist worksteal` gives them to few processes.
SHARED_FIXTURES = (*SERVER_FIXTURES, "built")

_running: dict[pytest.FixtureDef, pytest.FixtureRequest] = {}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option `--quick`."""
    parser.addoption("--quick", action="store_true", help="only unit tests and smoke tests")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import system tests for a quick run, nor lab tests outside the lab."""
    if _folder(collection_path) == "lab" and not LAB.exists():
        return True
    is_left_out = _folder(collection_path) in SYSTEM_FOLDERS - {SMOKE_FOLDER}
    return True if is_left_out and config.getoption("quick") else None


def pytest_itemcollected(item: pytest.Function) -> None:
    """Mark a system test."""
    if _folder(item.path) in SYSTEM_FOLDERS or SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker("system")


@pytest.hookimpl(trylast=True)  # after the shuffle
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    """Leave system tests out of a quick run, and move the tests of a shared fixture together."""
    groups: dict[object, list[pytest.Function]] = {}
    # The longest tests come first: one process runs them in turn, and no core waits at the end.
    for item in sorted(items, key=lambda item: _folder(item.path) != "hosts"):
        is_quick = item.get_closest_marker("smoke") or not item.get_closest_marker("system")
        if is_quick or not config.getoption("quick"):
            key = next((name for name in SHARED_FIXTURES if name in item.fixturenames), id(item))
            groups.setdefault(key, []).append(item)
    items[:] = [item for group in groups.values() for item in group]


@pytest.hookimpl(tryfirst=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef, request: pytest.FixtureRequest) -> None:
    """Record the start of a fixture of `SERVER_FIXTURES`."""
    if fixturedef.argname in SERVER_FIXTURES:
        _running[fixturedef] = request


@pytest.hookimpl(trylast=True)  # after the test's own fixtures
def pytest_runtest_teardown(nextitem: pytest.Function | None) -> None:
    """End the servers that the next test does not use. A later test starts them again."""
    for fixture in list(_running):
        if nextitem is None or fixture.argname not in nextitem.fixturenames:
            fixture.finish(_running.pop(fixture))


@functools.cache
def _folder(path: Path) -> str:
    """Return the first part of a path below tests/; "" for other paths."""
    return path.relative_to(TESTS).parts[0] if TESTS in path.parents else ""
