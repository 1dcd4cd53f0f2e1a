"""The problem of a host whose recursors all fail. Pure."""

import math
from collections.abc import Iterator, Sequence
from typing import Final

import dns.rcode

from raftreg.problems import SETTLE_S, Problem
from raftreg.wording import listed

#: Failures end after this time without a query.
QUIET_S: Final = 30.0
#: A working resolver answers SERVFAIL for a broken domain. So this many questions must get it.
QUESTIONS_MIN: Final = 5
FAILURES_MIN: Final = 3


class RecursorFailures:
    """Forwarded queries that have failed in a row. Times are monotonic seconds."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self._addresses = addresses
        self._first_s = self._last_s = -math.inf
        self._unanswered = 0
        self._questions: set[bytes] = set()

    def observe(self, question: bytes, rcode: int | None, now_s: float) -> None:
        """Count the result of a query to all recursors; `rcode` is None without a reply."""
        if rcode not in (None, dns.rcode.REFUSED, dns.rcode.SERVFAIL):
            self._last_s = -math.inf
            return
        if now_s - self._last_s > QUIET_S:
            self._first_s, self._unanswered, self._questions = now_s, 0, set()
        self._last_s = now_s
        if rcode != dns.rcode.SERVFAIL:
            self._unanswered += 1
        elif len(self._questions) < QUESTIONS_MIN:
            self._questions.add(question)

    def problems(self, now_s: float) -> Iterator[Problem]:
        """Yield a problem while the failures last."""
        are_many = self._unanswered >= FAILURES_MIN or len(self._questions) >= QUESTIONS_MIN
        lasts = self._last_s - self._first_s >= SETTLE_S and now_s - self._last_s <= QUIET_S
        if self._addresses and are_many and lasts:
            yield Problem(
                "recursors_failing",
                "DNS queries for other domains fail: no recursor resolves them "
                f"({listed(self._addresses)}).",
                "Check these resolvers and the firewall, or correct dns.recursors and run "
                "`sudo raftreg reload` on that host.",
            )
