"""Input and form of a rule that finds problems."""

from collections.abc import Callable, Iterable
from enum import IntEnum, auto
from typing import NamedTuple

from raftreg.core.state import State
from raftreg.problems import Problem


class Moment(NamedTuple):
    """The cluster at one time.

    Attributes:
        state: Its catalog and entries are frozen. Other tables may change whenever a rule yields.
        wall_s: Seconds since the Unix epoch.
    """

    state: State
    wall_s: float


class Section(IntEnum):
    """Place of a rule's results among problems of the same severity. Likely causes come first."""

    SERVERS = auto()
    CALLS = auto()
    HOSTS = auto()
    ROUTES = auto()
    OTHER = auto()


class Rule(NamedTuple):
    """A rule that the leader runs.

    Attributes:
        find: Returns the present problems; see `raftreg.problems.Found`.
        from_memory: Its input is in the leader's memory, such as counts of calls. A new leader
            lists its predecessor's results until it has had time to collect that input again.
    """

    name: str
    find: Callable[[Moment], Iterable[Problem | None]]
    section: Section = Section.OTHER
    from_memory: bool = False
