"""Rules of the simulated network, without I/O; time and randomness are arguments.

A link leads from one host to another. Its rule is applied to each packet in this order: cut, loss,
duplication, bandwidth, delay. Delayed packets wait in one heap, ordered by their delivery time, so
unequal delays reorder packets. Every queue has a limit; packets that do not fit are dropped, as by
a real router.
"""

import heapq
from collections.abc import Iterable, Mapping, Sequence
from random import Random
from typing import Final

import msgspec

from jepsen_like.environment.api import PairCount, Rule

WAITING_MAX: Final = 20_000  #: waiting packets, over all links
BACKLOG_BYTES_MAX: Final = 32 << 10  #: waiting for the bandwidth of one link
BURST_BYTES: Final = 1500  #: that an idle link with limited bandwidth passes at once
DELAY_S_MAX: Final = 60.0


class BadRule(ValueError):
    """A rule names an unknown host or has an invalid value; the text has the reason."""


class Link:
    """A direction between two hosts: its rule, counters and bandwidth.

    Args:
        source: Name of the sender.
        target: Name of the receiver.
        port: Number by which the caller identifies the receiver.
    """

    __slots__ = (
        "counts",
        "free_at",
        "newest",
        "passed",
        "port",
        "rule",
        "sent",
        "since",
        "source",
        "target",
    )

    def __init__(self, source: str, target: str, port: int) -> None:
        self.source = source
        self.target = target
        self.port = port
        self.rule: Rule | None = None
        self.since = 0.0  #: start time of the rule
        self.free_at = 0.0  #: time at which the bandwidth is free again
        self.sent = 0  #: number of the last packet
        self.newest = 0  #: highest number delivered
        self.passed = 0
        self.counts = {"dropped": 0, "delayed": 0, "reordered": 0, "duplicated": 0, "throttled": 0}

    def count(self) -> PairCount:
        """Return the current counters."""
        return PairCount(passed=self.passed, **self.counts)


_Waiting = tuple[float, int, int, Link, bytes]


class Fabric:
    """All links between a set of hosts.

    Args:
        hosts: Names; the position of a name is its port.
        rng: Decides losses, duplicates and jitter.
    """

    def __init__(self, hosts: Sequence[str], rng: Random) -> None:
        self._rng = rng
        self._heap: list[_Waiting] = []
        self._pushed = 0
        self.links: dict[tuple[str, str], Link] = {
            (source, target): Link(source, target, port)
            for source in hosts
            for port, target in enumerate(hosts)
            if source != target
        }

    def set_rules(self, rules: Mapping[tuple[str, str], Rule], now: float) -> None:
        """Replace all rules. Packets that already wait keep their delivery time, unless their link
        is cut.

        Raises:
            BadRule: A rule is invalid; no rule was changed.
        """
        for pair, rule in rules.items():
            if pair not in self.links:
                raise BadRule(f"no way from {pair[0]!r} to {pair[1]!r}")
            _check(pair, rule)
        for pair, link in self.links.items():
            link.rule = rules.get(pair)
            link.since = now
            link.free_at = now

    def counts(self) -> dict[tuple[str, str], PairCount]:
        """Return all counters, by (source, target)."""
        return {pair: link.count() for pair, link in self.links.items()}

    def admit(self, link: Link, packet: bytes, now: float) -> bool:
        """Apply the rule of a link to a packet.

        Returns:
            True if it must be delivered at once. Else it is dropped, or `due` yields it later.
        """
        link.sent += 1
        rule = link.rule
        if rule is None:
            _deliver(link, link.sent)
            return True
        if _is_cut(rule, now - link.since) or (rule.loss and self._rng.random() < rule.loss):
            link.counts["dropped"] += 1
            return False
        if rule.duplicate and self._rng.random() < rule.duplicate:
            link.counts["duplicated"] += 1
            self._wait(link, packet, now, now + self._delay_s(rule))
        at = self._transmit(link, rule, len(packet), now)
        if at is None:
            link.counts["dropped"] += 1
            return False
        at += self._delay_s(rule)
        if at <= now:
            _deliver(link, link.sent)
            return True
        self._wait(link, packet, now, at)
        return False

    def due(self, now: float) -> Iterable[tuple[Link, bytes]]:
        """Yield the packets to deliver by now, earliest first."""
        heap = self._heap
        while heap and heap[0][0] <= now:
            _, _, number, link, packet = heapq.heappop(heap)
            if link.rule is not None and _is_cut(link.rule, now - link.since):
                link.counts["dropped"] += 1
            else:
                _deliver(link, number)
                yield link, packet

    def next_at(self) -> float | None:
        """Return the delivery time of the next packet; None when none waits."""
        return self._heap[0][0] if self._heap else None

    def _transmit(self, link: Link, rule: Rule, size: int, now: float) -> float | None:
        """Return the time at which the last byte is sent, by a token bucket; None if the queue is
        full.
        """
        if not rule.rate_bytes_per_s:
            return now
        free_at = max(link.free_at, now - BURST_BYTES / rule.rate_bytes_per_s)
        free_at += size / rule.rate_bytes_per_s
        if (free_at - now) * rule.rate_bytes_per_s > BACKLOG_BYTES_MAX:
            return None
        link.free_at = free_at
        if free_at > now:
            link.counts["throttled"] += 1
        return max(free_at, now)

    def _delay_s(self, rule: Rule) -> float:
        return rule.delay_s + (self._rng.uniform(0.0, rule.jitter_s) if rule.jitter_s else 0.0)

    def _wait(self, link: Link, packet: bytes, now: float, at: float) -> None:
        """Deliver a packet at the time `at`. Above the limit of waiting packets it is dropped."""
        if len(self._heap) >= WAITING_MAX:
            link.counts["dropped"] += 1
            return
        if at > now:
            link.counts["delayed"] += 1
        self._pushed += 1
        heapq.heappush(self._heap, (at, self._pushed, link.sent, link, packet))


def _deliver(link: Link, number: int) -> None:
    link.passed += 1
    if number < link.newest:
        link.counts["reordered"] += 1
    else:
        link.newest = number


def _is_cut(rule: Rule, age_s: float) -> bool:
    """Return whether no packet passes. With `flap_s`, every other period is cut, beginning with the
    first.
    """
    return rule.drop and (not rule.flap_s or int(age_s / rule.flap_s) % 2 == 0)


def _check(pair: tuple[str, str], rule: Rule) -> None:
    """Raise BadRule if a value is out of range."""
    shares = (rule.loss, rule.duplicate)
    times = (rule.delay_s, rule.jitter_s, rule.flap_s)
    where = f"{pair[0]} to {pair[1]}"
    if not all(0.0 <= share <= 1.0 for share in shares):
        raise BadRule(f"{where}: loss and duplicate are shares from 0 to 1, not {shares}")
    if not all(0.0 <= time_s <= DELAY_S_MAX for time_s in times):
        raise BadRule(f"{where}: times are from 0 to {DELAY_S_MAX:g} s, not {times}")
    if rule.rate_bytes_per_s < 0:
        raise BadRule(f"{where}: a rate of {rule.rate_bytes_per_s} bytes a second")


class SetRules(msgspec.Struct, tag="rules", tag_field="op", frozen=True):
    """Request to replace all rules, each as (source, target, rule)."""

    rules: list[tuple[str, str, Rule]]


class SetAddresses(msgspec.Struct, tag="addresses", tag_field="op", frozen=True):
    """Request to replace the IPv4 addresses of some hosts, by name."""

    addresses: dict[str, list[str]]


class GetCounts(msgspec.Struct, tag="counts", tag_field="op", frozen=True):
    """Request for all counters."""


class Reply(msgspec.Struct, frozen=True):
    """Response of the switch to a request.

    Attributes:
        error: Reason why the request failed; "" if it succeeded.
        counts: Response to `GetCounts`: (source, target, counters) each.
        strays: Number of packets with an unknown destination, or rejected by a device.
    """

    error: str = ""
    counts: list[tuple[str, str, PairCount]] = []
    strays: int = 0


Request = SetRules | SetAddresses | GetCounts
