"""Tiers of tests by their kind, and their order. A plugin of pytest.

* **Unit tests** run in the process of pytest, with real servers and sockets where they need them.
* **System tests** start raftreg's processes or other programs, or simulate whole clusters. They are
  in `SYSTEM_FOLDERS`, use one of `SYSTEM_FIXTURES`, or have the mark `system`.
* **Lab tests** need a kubelet or a container engine. They exist only within `tests/lab/lab.sh`.

Each test is in exactly one tier, which `--tier` selects:

* `quick`, for `make test`: unit tests, and a few tests of one real cluster with the mark `smoke`.
* `short`, for each run of CI: system tests outside `FULL_FOLDERS`, and those with the mark `short`.
* `full`, for `.ci/run --full`: the other tests of `FULL_FOLDERS`, and those with the mark `full`.
"""

import functools
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
#: The directory of the lab, which exists only in its mount namespace.
LAB = Path("/run/raftreg-lab")
TIERS = ("quick", "short", "full")
SMOKE_FOLDER = "e2e"
FULL_FOLDERS = {"bench", "envoy", "examples", "hosts", "jepsen", "kubernetes", "openapi", "sim"}
SYSTEM_FOLDERS = {*FULL_FOLDERS, "compat", "deploy", "docs", SMOKE_FOLDER, "lab", "speed", "ui"}
SYSTEM_FIXTURES = {"raftreg", "etcd_url"}
#: Fixtures that run servers for many tests. They end after the last test in a row that uses them:
#: idle processes take CPU time, and servers on a shared event loop stand still during other tests.
SERVER_FIXTURES = (
    *("shared_cluster", "shared_registry", "browser_session", "started", "shared"),
    *("control_plane", "shared_hosts"),
)
#: Fixtures that take seconds to start. Their tests run one after the other, so that
#: `--dist worksteal` gives them to few processes.
SHARED_FIXTURES = (*SERVER_FIXTURES, "built")

_running: dict[pytest.FixtureDef, pytest.FixtureRequest] = {}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option `--tier`."""
    parser.addoption("--tier", action="append", choices=TIERS, help="only this tier; repeatable")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import system tests for a quick run, nor lab tests outside the lab."""
    if folder_of(collection_path) == "lab" and not LAB.exists():
        return True
    is_left_out = folder_of(collection_path) in SYSTEM_FOLDERS - {SMOKE_FOLDER}
    return True if is_left_out and config.getoption("tier") == ["quick"] else None


def pytest_itemcollected(item: pytest.Function) -> None:
    """Mark a system test."""
    if folder_of(item.path) in SYSTEM_FOLDERS or SYSTEM_FIXTURES.intersection(item.fixturenames):
        item.add_marker("system")


@pytest.hookimpl(trylast=True)  # after the shuffle
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    """Keep the tests of the selected tiers, and move the tests of a shared fixture together."""
    groups: dict[object, list[pytest.Function]] = {}
    # The longest tests come first: one process runs them in turn, and no core waits at the end.
    for item in sorted(items, key=lambda item: folder_of(item.path) != "hosts"):
        if tier_of(item) in (config.getoption("tier") or TIERS):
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


def tier_of(item: pytest.Item) -> str:
    """Return the tier of a test."""
    if item.get_closest_marker("smoke") or not item.get_closest_marker("system"):
        return "quick"
    is_full = item.get_closest_marker("full") or folder_of(item.path) in FULL_FOLDERS
    return "full" if is_full and not item.get_closest_marker("short") else "short"


@functools.cache
def folder_of(path: Path) -> str:
    """Return the first folder of a path below tests/; "" for other paths."""
    first = path.relative_to(TESTS).parts[0] if TESTS in path.parents else ""
    return "" if first.endswith(".py") else first
