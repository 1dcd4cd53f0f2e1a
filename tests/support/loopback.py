"""Skips the tests that need a further loopback address where only 127.0.0.1 exists, as on macOS.

A plugin of pytest. Such a test fails after it has tried to bind or to reach the address.
"""

import os
import socket
import sys
from collections.abc import Generator
from typing import Any

import pytest

from tests.support.tools import UNABLE


class _OneAddress:
    """Turns the failures of tests that have used another loopback address into skips."""

    _is_used = False

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in ("socket.bind", "socket.connect") and isinstance(arguments[1], tuple):
            host = arguments[1][0]
            self._is_used |= host.startswith("127.") and host != "127.0.0.1"

    def pytest_runtest_logstart(self) -> None:
        self._is_used = False

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, Any, Any]:
        report = yield
        if report.failed and self._is_used:
            report.outcome = "skipped"
            report.longrepr = (str(item.path), 0, f"{UNABLE}loopback has only 127.0.0.1")
        return report


def has_one_address() -> bool:
    """Return whether 127.0.0.1 is the only IPv4 address of loopback."""
    try:
        socket.create_server(("127.1.2.3", 0)).close()
    except OSError:
        return True
    return False


def pytest_configure(config: pytest.Config) -> None:
    """Watch the sockets on such a machine, but not in CI, which skips nothing."""
    if has_one_address() and not os.environ.get("CI"):
        plugin = _OneAddress()
        sys.addaudithook(plugin.audit)
        config.pluginmanager.register(plugin)
