"""Random kills that a new leader draws alike. Pure.

Each minute has a number from a hash of the cluster's seed, the service and the minute. It decides
whether an instance is killed then, and which one. The id of the experiment is made of service and
minute, so it happens once at most.
"""

import hashlib
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Final

from raftreg.core.changes import fold
from raftreg.core.config.entries.chaos import ClusterAgreement, ScheduleSettings
from raftreg.mesh.chaos.hours import parse_hours, time_zone

MINUTE_S: Final = 60.0
#: A kill that lies further in the future was dated by a wrong clock, and does not count.
AHEAD_MIN_MAX: Final = 24 * 60

#: Tells whether a minute since the Unix epoch is within the hours for experiments.
InHours = Callable[[int], bool]


def in_hours(cluster: ClusterAgreement) -> InHours:
    """Return the function for the hours of the cluster.

    Raises:
        InvalidRequest: This host does not know the time zone.
    """
    if not cluster.hours:
        return lambda minute: True
    hours, zone = parse_hours(cluster.hours), time_zone(cluster.time_zone)
    return lambda minute: hours.include(datetime.fromtimestamp(minute * MINUTE_S, zone))


def is_due(
    schedule: ScheduleSettings,
    seed: str,
    service: str,
    minute: int,
    last: int | None,
    includes: InHours,
) -> bool:
    """Return whether an instance is killed in a minute.

    Args:
        schedule: Mean and shortest time between two kills.
        seed: Seed of the cluster.
        service: Name of the service.
        minute: The minute, since the Unix epoch.
        last: Minute of the last scheduled kill of this service; None: there was none.
        includes: Tells which minutes count.
    """
    left = max(schedule.least_between_kills_s / MINUTE_S, 1.0)
    # With the probability p for each minute, the first success comes after 1 / p - 1 others.
    others = max(schedule.mean_between_kills_s / MINUTE_S - left, 0.0)
    if _numbers(seed, service, minute)[0] >= 1 / (others + 1) or not includes(minute):
        return False
    if last is None:
        return True
    for each in range(minute, last, -1):
        left -= includes(each)
        if left <= 0:
            return True
    return False


def choose[T](seed: str, service: str, minute: int, places: Sequence[T]) -> T:
    """Return the instance that is killed in a minute.

    Args:
        seed: Seed of the cluster.
        service: Name of the service.
        minute: The minute.
        places: At least one instance, in an order that all servers have.
    """
    return places[int(_numbers(seed, service, minute)[1] * len(places))]


def experiment_id(service: str, minute: int) -> str:
    """Return the id of a scheduled experiment."""
    return f"{minute}-{_name(service)}"


def last_minute(service: str, known: Sequence[str], now: int) -> int | None:
    """Return the minute of the last scheduled experiment of a service; None if there is none.

    Args:
        service: Name of the service.
        known: Ids of all experiments.
        now: The present minute.
    """
    name = _name(service)
    parts = (each.partition("-") for each in known)
    found = (int(minute) for minute, _, of in parts if of == name)
    return max((each for each in found if each <= now + AHEAD_MIN_MAX), default=None)


def _name(service: str) -> str:
    return hashlib.sha256(fold(service).encode()).hexdigest()[:8]


def _numbers(seed: str, service: str, minute: int) -> tuple[float, float]:
    """Return two independent numbers, at least 0 and below 1."""
    digest = hashlib.sha256(f"{seed}\0{fold(service)}\0{minute}".encode()).digest()
    return int.from_bytes(digest[:6]) / 2**48, int.from_bytes(digest[6:12]) / 2**48
