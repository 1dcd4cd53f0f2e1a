"""Logs each change of a check's status with its reason, at a limited rate."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from itertools import islice
from typing import Final, NamedTuple

import structlog

from raftreg.config.url_secrets import HIDDEN
from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind

PERIOD_S: Final = 10.0
#: Lines in a period, for one check and for all.
CHECK_LINES: Final = 5
ALL_LINES: Final = 500
_REASON_CHARS: Final = 300
#: Shorter values of headers are no secrets, and would match other text.
_SECRET_CHARS: Final = 6
#: The reason ends before the body of a response, which may repeat the secrets of the request.
_ENDS: Final = {CheckKind.HTTP: " Output: ", CheckKind.ALIAS: ": "}
_QUERY: Final = re.compile(r"\?.*?(?=: |\Z)", re.S)

_log = structlog.get_logger(__name__)


class _Change(NamedTuple):
    node: str
    check: CheckDefinition
    status: Status
    output: str
    skipped: int


class ChangeLog:
    """Log of changes. Above the limits, a check's last change waits for the next period."""

    def __init__(self, event: str) -> None:
        self._event = event
        self._lines: Counter[tuple[str, str]] = Counter()
        self._lines_total = 0
        self._held: dict[tuple[str, str], _Change] = {}

    def changed(self, node: str, check: CheckDefinition, status: Status, output: str) -> None:
        """Log a new status. Call it in the running loop."""
        key = node, check.check_id
        held = self._held.get(key)
        change = _Change(node, check, status, output, held.skipped + 1 if held else 0)
        if self._lines[key] < CHECK_LINES and self._lines_total < ALL_LINES:
            self._write(change)
        else:
            self._held[key] = change

    def _write(self, change: _Change) -> None:
        if not self._lines_total:
            asyncio.get_running_loop().call_later(PERIOD_S, self._end_period)
        node, check, status, output, skipped = change
        self._lines[node, check.check_id] += 1
        self._lines_total += 1
        fields = {
            "node": _printable(node),
            "check": _printable(check.check_id),
            "service": _printable(check.service_id),
            "status": status.value,
            "reason": _reason(check, output),
            "skipped": skipped,
        }
        write = _log.info if status is Status.PASSING else _log.warning
        write(self._event, **{name: value for name, value in fields.items() if value})

    def _end_period(self) -> None:
        held = iter(self._held.values())
        self._lines, self._lines_total, self._held = Counter(), 0, {}
        for change in islice(held, ALL_LINES):
            self._write(change)
        if count := sum(change.skipped + 1 for change in held):
            _log.warning("check_changes_not_logged", count=count)


def _reason(check: CheckDefinition, output: str) -> str:
    """Return the start of an output, without the query, headers and response of an HTTP check."""
    if end := _ENDS.get(check.kind):
        output = _QUERY.sub("", output.partition(end)[0])
    for value in (value for values in check.headers.values() for value in values):
        if len(value) >= _SECRET_CHARS:
            output = output.replace(value, HIDDEN)
    if not output and check.kind is CheckKind.TTL:
        return "set by its owner"
    return _printable(output.strip()[:_REASON_CHARS])


def _printable(text: str) -> str:
    """Replace line breaks and control characters, which could forge lines or steer a terminal."""
    return "".join(char if char.isprintable() else " " for char in text)
