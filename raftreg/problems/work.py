"""How the work of a process fares: any code calls `note`, and lasting failure becomes a problem.

Servers and agents collect the notes in a `Work`. Long-running commands send them to their agent
(`raftreg.client.work_reports`). In other processes a note has no effect.
"""

import asyncio
import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from raftreg.problems import LOOK_EVERY_S, Problem
from raftreg.problems.thresholds import Failures

WORK_PATH: Final = "/v1/agent/work"
#: Limits of a program's report: names of work, and the length of each text.
NAMES_MAX: Final = 8
CHARS_MAX: Final = 250
#: Problems of one kind that a process lists.
SHOWN_MAX: Final = 5
#: An attempt hangs if it has run for this long, and a change waits for its end.
HANGS_S: Final = 60.0
#: Time between two signs of life of a standing program.
ALIVE_EVERY_S: Final = 20.0
_Text = Annotated[str, msgspec.Meta(max_length=CHARS_MAX)]
_Pairs = Annotated[tuple[tuple[_Text, _Text], ...], msgspec.Meta(max_length=2 * NAMES_MAX)]
Life = Literal["", "runs", "ends"]


class Kind(NamedTuple):
    """A kind of work.

    Attributes:
        problem: Its problem. `{name}` and `{cause}` in the fact are replaced.
        quiet_s: A series of failures ends after this time without a further one.
        stays_after: In a command, the work counts as failing from this number of failures in a row
            until a success, since the next attempt may be far away. 0: each failure counts once.
        has_ended: The attempt is over, so it adds to the failures in a row.
        about: In a command, the key whose changes may explain the failure: "key PATH".
    """

    problem: Problem
    quiet_s: float = 90.0  # longer than the period of the slowest loop
    stays_after: int = 0
    has_ended: bool = True
    about: str = ""


RETRIED: Final = Kind(
    Problem("work_failing", "{name} keeps failing: {cause}.", "The log of this process has more.")
)
#: Work that runs at each change, such as a handler.
AT_CHANGES: Final = RETRIED._replace(stays_after=2)
#: Work whose failure is a state, such as a file that can't be rendered from the present data.
STANDING: Final = RETRIED._replace(stays_after=1)
HEARTBEAT: Final = Kind(
    Problem(
        "heartbeats_late",
        "{name} keeps expiring and returning: {cause}.",
        "Each expiry takes its instances out of discovery. Send heartbeats more often, or raise "
        "the TTL.",
        warning=True,
    )
)

collector: Final = ContextVar[Callable[[str, str, Kind], None] | None]("work", default=None)


def note(name: str, cause: str, kind: Kind = RETRIED) -> None:
    """Record an attempt of some work. No text may hold a secret, or a program's output.

    Args:
        name: Begins a sentence, such as "Writing /etc/hosts".
        cause: Reason of the failure; "" or `RUNS_WELL` for a success.
        kind: Decides about the problem.
    """
    if (collect := collector.get()) is not None:
        collect(name, cause, kind)


@contextmanager
def attempt(name: str, has_waiting: Callable[[], bool]) -> Iterator[None]:
    """Note a block as failing while it hangs; see `HANGS_S`. The caller notes its result."""

    async def look() -> None:
        await asyncio.sleep(HANGS_S)
        for ran_s in itertools.count(HANGS_S, LOOK_EVERY_S):
            if has_waiting():
                cause = f"it has run for {ran_s // 60:.0f}m, and a change waits"
                note(name, cause, STANDING._replace(has_ended=False))
            await asyncio.sleep(LOOK_EVERY_S)

    looking = asyncio.get_running_loop().create_task(look())
    try:
        yield
    finally:
        looking.cancel()


class Work:
    """The failing work of a server or an agent. `now` returns monotonic seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._failures: dict[Problem, Failures[str]] = {}

    def note(self, name: str, cause: str, kind: Kind) -> None:
        """Record an attempt; see the function `note`."""
        if kind.problem not in self._failures:
            self._failures[kind.problem] = Failures(self._now)
        self._failures[kind.problem].note(name, cause, quiet_s=kind.quiet_s)

    def problems(self) -> Iterator[Problem]:
        """Yield the work that keeps failing."""
        for problem, failures in list(self._failures.items()):
            for name, cause in sorted(failures.lasting().items())[:SHOWN_MAX]:
                fact = problem.fact.format(name=name, cause=cause)
                yield msgspec.structs.replace(problem, fact=fact, part=name)


def watch_work(now: Callable[[], float]) -> Callable[[], Iterator[Problem]]:
    """Collect the notes of this task, and of those that it starts; return a source of problems."""
    work = Work(now)
    collector.set(work.note)
    return work.problems


class WorkReport(msgspec.Struct, frozen=True):
    """The attempts of a program since its last report, each as name and cause; see `note`."""

    program: _Text
    attempts: _Pairs
    #: Name and `Kind.about` of failing work.
    about: _Pairs = ()
    #: A standing program says that it runs, and that it ends in order.
    life: Life = ""
