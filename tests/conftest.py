"""Settings for all tests: Hypothesis, logging, and how a failure is replayed."""

import asyncio
import gc
import logging
import os
import signal
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from unittest import mock

import aiohttp
import pytest
import structlog
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

# Before any test imports the engine by itself: see there what importing it does to `socket`.
import raftreg.raft  # noqa: F401
from raftreg.client.access.client_file import user_directory
from raftreg_agent.process.ending import RESTART_SIGNAL
from tests.support import waiting
from tests.support.tools import NOT_INSTALLED, UNABLE

pytest_plugins = [
    "tests.support.wheel",
    "tests.support.forked_starts",
    "tests.support.loopback",
    "tests.support.process_logs",
    "tests.support.tiers",
    "tests.support.costs",
    "tests.support.virtual_time",
]

# pytest-asyncio asks which event loop is set before it sets its own. If none ever was, Python makes
# one to answer that, and nobody closes it.
asyncio.set_event_loop(None)

# Collection and most tests create many objects and few cycles; see also `pytest_runtest_setup`.
gc.set_threshold(100_000)

# A shell that starts the tests in the background lets them ignore Ctrl-C, and what they start, too.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Hypothesis would draw constants from all imported modules, so examples would depend on the other
# tests of a run. It has no setting for that.
providers._get_local_constants = lambda: providers._local_constants

# No deadline: how long an example takes depends on the machine, and time belongs to the benchmarks.
# Each run has the same examples. A failing property prints the blob that replays it.
settings.register_profile(
    "default",
    deadline=None,
    derandomize=True,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
# `make test` tries a quarter of the examples of `make test-all` and `.ci/run --full`.
settings.register_profile("quick", settings.get_profile("default"), max_examples=25)
# A longer search with new examples, for a night: HYPOTHESIS_PROFILE=thorough make test-all
settings.register_profile(
    "thorough", settings.get_profile("default"), derandomize=False, max_examples=2000
)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "default"))


@pytest.fixture(autouse=True, scope="session")
def _no_cluster_of_the_developer(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Hide the files of `raftreg join`, by which clients would call a real cluster."""
    if user_directory().exists():
        os.environ["XDG_CONFIG_HOME"] = str(tmp_path_factory.mktemp("config"))


@pytest.fixture(autouse=True)
def _logging_restored() -> Iterator[None]:
    """Undo what a test changes in the logging of the process; some commands configure it."""
    configure, before = structlog.configure, structlog.get_config()
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level

    def without_cache(**options: object) -> None:
        # A cached logger would keep this configuration, and `capture_logs` would miss its lines.
        configure(**options | {"cache_logger_on_first_use": False})

    with mock.patch.object(structlog, "configure", without_cache):
        yield
    configure(**before)
    root.handlers[:] = handlers
    root.setLevel(level)


@pytest.fixture(autouse=True)
def _signals_restored() -> Iterator[None]:
    """Undo that a server's command ignores signals at its end: programs would inherit that."""
    numbers = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, RESTART_SIGNAL)
    before = {number: signal.getsignal(number) for number in numbers}
    yield
    for number, handler in before.items():
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, handler)


@pytest.fixture
def whole_log(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """Return `caplog` with raftreg's own lines in it; by default structlog prints them."""
    structlog.configure(logger_factory=structlog.stdlib.LoggerFactory())
    caplog.set_level(logging.INFO)
    return caplog


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    """Collect the garbage of the previous test, and let later collections skip all other objects.

    A collection over the objects of thousands of tests would stop a test's servers for seconds,
    and run the finalizers of other tests in it.
    """
    gc.collect()
    gc.freeze()


def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, exitstatus: int, config: pytest.Config
) -> None:
    """Say why tests were skipped, and how to repeat a failed run's order."""
    _report_skips(terminalreporter)
    seed = config.getoption("randomly_seed", None)
    if exitstatus and isinstance(seed, int):
        terminalreporter.write_line(f"this order of tests again: --randomly-seed={seed}")


def _report_skips(reporter: pytest.TerminalReporter) -> None:
    """Print the programs that are not installed, and what else the machine lacks, with counts."""
    reasons = [
        report.longrepr[2].removeprefix("Skipped: ")
        for report in reporter.getreports("skipped")
        if isinstance(report.longrepr, tuple)
    ]
    missing = [each.removeprefix(NOT_INSTALLED) for each in reasons if NOT_INSTALLED in each]
    if missing:
        names = ", ".join(sorted(set(missing)))
        reporter.write_line(
            f"{len(missing)} tests were skipped because these programs are not installed: {names}."
            " To install them, run: make test-tools"
        )
    for reason, count in Counter(each for each in reasons if UNABLE in each).items():
        reporter.write_line(f"{count} tests were skipped, {reason}")


@pytest.fixture
def eventually() -> Callable[..., Awaitable[None]]:
    """Return a function that waits for a condition."""
    return waiting.eventually


@pytest.fixture
async def session() -> AsyncIterator[aiohttp.ClientSession]:
    """Open an HTTP session."""
    async with aiohttp.ClientSession() as found:
        yield found
