"""Logs each change of a check's status with its reason, at a limited rate.

An output may have any text of a program, and so a secret. The log gets only phrases from a list.
"""

import asyncio
import errno
import os
import re
from collections import Counter
from itertools import islice
from typing import Final, NamedTuple

import structlog

from raftreg.model import Status
from raftreg.problems import work
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg_agent.checks.machine import TTL_EXPIRED

PERIOD_S: Final = 10.0
#: Lines in a period, for one check and for all.
CHECK_LINES: Final = 5
ALL_LINES: Final = 500
#: Phrases with which the agent begins an output.
_BEGINNING: Final = re.compile(
    r"TTL expired|ended\Z|its result before the restart is too old|Timed out \([0-9.]{1,9}s\)"
    r"|All checks passing|No checks found|Aliased check"
)
_HTTP_STATUS: Final = re.compile(r"HTTP \S+ \S+: ([0-9]{3}) ")
#: Results of a probe over the network.
_RESULT: Final = re.compile(
    "|".join(
        (
            r"no (?:answer|address)(?: in [0-9.]{1,9}s)?|closed without an answer",
            r"the answer is not HTTP|certificate verify failed|Name or service not known",
            r"NOT_SERVING|SERVICE_UNKNOWN|UNAVAILABLE|UNIMPLEMENTED|DEADLINE_EXCEEDED",
            *(re.escape(os.strerror(code).lower()) for code in errno.errorcode),
        )
    )
)
_PROBES: Final = {CheckKind.HTTP, CheckKind.TCP, CheckKind.UDP, CheckKind.GRPC, CheckKind.H2PING}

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
        if status is Status.CRITICAL and output.startswith(TTL_EXPIRED):
            name = _printable(f"The check {check.check_id} of {node}")
            kind = work.HEARTBEAT._replace(quiet_s=max(work.HEARTBEAT.quiet_s, 4 * check.ttl_s))
            work.note(name, "its heartbeats come later than its TTL", kind)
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
    """Return the known phrase of an output; "" if it has none."""
    if known := _BEGINNING.match(output):
        return known[0]
    if check.kind not in _PROBES:
        return "set by its owner" if check.kind is CheckKind.TTL else ""
    if status := _HTTP_STATUS.match(output):
        return f"status {status[1]}"
    return known[0] if (known := _RESULT.search(output)) else ""


def _printable(text: str) -> str:
    """Replace line breaks and control characters, which could forge lines or steer a terminal."""
    return "".join(char if char.isprintable() else " " for char in text)
