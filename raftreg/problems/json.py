"""JSON of the problems of a host and of the cluster, and of a host's report to the leader."""

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Annotated, Final

import msgspec

from raftreg.problems import Problem, clock_problems
from raftreg.problems.hosts import HostsJson

HOST_PROBLEMS_PATH: Final = "/v1/agent/problems"
PROBLEMS_PATH: Final = "/v1/problems"
REPORT_PATH: Final = "/v1/internal/problems"
REPORTED_MAX: Final = 20
TEXT_CHARS_MAX: Final = 600
ABOUT_MAX: Final = 4
_Text = Annotated[str, msgspec.Meta(max_length=TEXT_CHARS_MAX)]


class ProblemJson(msgspec.Struct, frozen=True, rename="pascal"):
    """A lasting problem. `Remedy` is empty if the problem before it is the cause."""

    code: str
    fact: str
    remedy: str
    warning: bool

    @classmethod
    def of(cls, problem: Problem) -> ProblemJson:
        """Return the fields of a problem that a host shows."""
        return cls(problem.code, problem.fact, problem.remedy, problem.warning)


class ProblemsJson(msgspec.Struct, frozen=True, rename="pascal"):
    """The problems of a host. `Complete` is false if the caller may not read all kinds."""

    node: str
    server: bool
    complete: bool
    rows: tuple[ProblemJson, ...] = msgspec.field(name="Problems")

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The rows as problems."""
        return tuple(Problem(row.code, row.fact, row.remedy, row.warning) for row in self.rows)

    def has(self, *codes: str) -> bool:
        """Return whether there is a problem with one of these codes."""
        return any(row.code in codes for row in self.rows)


class EarlierChangeJson(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A change that concerns a problem, and was made just before it. It need not be the cause.

    `By` is empty without `acl` read. `Values` has a line for each field. `Undo` may be empty.
    """

    index: int
    time: str
    text: str
    by: str = ""
    values: tuple[str, ...] = ()
    undo: str = ""


class ListedProblemJson(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A problem of the cluster.

    `Subject` is a kind and a name, such as `service web`, or `cluster`. `Host` has reported it, and
    is empty if the leader has found it. A `Warning` does no harm yet. While it is `Settling`, a
    restart or a deployment may explain it, so it should raise no alarm.
    """

    code: str
    subject: str
    host: str = ""
    since: str = ""
    fact: str
    remedy: str = ""
    warning: bool = False
    settling: bool = False
    changes: tuple[EarlierChangeJson, ...] = ()

    def __str__(self) -> str:
        return f"{self.told_fact} {self.remedy}".rstrip()

    @property
    def told_fact(self) -> str:
        """The fact for a reader on another host."""
        return f"On {self.host}: {self.fact}" if self.host else self.fact

    def change_lines(self) -> Iterator[str]:
        """Yield the lines about the changes before it, in local time."""
        for each in self.changes:
            time = f"{datetime.fromisoformat(each.time).astimezone():%H:%M:%S}"
            yield f"Before it, at {time}: {each.text}{each.by and ', by '}{each.by}"
            yield from (f"  {line}" for line in each.values)
            yield from [f"  To go back: {each.undo}"] if each.undo else ()


class ProblemListJson(msgspec.Struct, frozen=True, rename="pascal"):
    """The problems of the cluster, warnings last.

    `Complete` is false if the caller's rights could hide some. `Omitted` counts those that exceed
    the length of a complete list.
    """

    complete: bool
    omitted: int
    problems: tuple[ListedProblemJson, ...]
    hosts: HostsJson = HostsJson()


def problem_json(
    problem: Problem,
    *,
    host: str = "",
    since: str = "",
    settling: bool = False,
    changes: tuple[EarlierChangeJson, ...] = (),
) -> ListedProblemJson:
    """Convert a problem to a row of the list."""
    return ListedProblemJson(
        code=problem.code,
        subject=problem.subject or "cluster",
        host=host,
        since=since,
        fact=problem.fact,
        remedy=problem.remedy,
        warning=problem.warning,
        settling=settling,
        changes=changes,
    )


class Reported(msgspec.Struct, frozen=True):
    """A problem in the report of a host; see `Problem`."""

    code: Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9_]{1,64}\Z")]
    fact: _Text
    remedy: _Text = ""
    subject: _Text = ""
    warning: bool = False
    settles: bool = False
    about: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=ABOUT_MAX)] = ()
    part: _Text = ""


Report = Annotated[tuple[Reported, ...], msgspec.Meta(max_length=REPORTED_MAX)]


class Receipt(msgspec.Struct, frozen=True):
    """Response to a report: the seconds until its repetition, and the leader's name and time."""

    repeat_s: float
    leader: str
    wall_s: float

    def clock_problems(self, name: str, wall_s: float, round_trip_s: float) -> Iterable[Problem]:
        """Compare the time of a host at the arrival. A slow response proves no wrong clock."""
        ahead_s = wall_s - self.wall_s
        ahead_s -= min(max(ahead_s, 0), round_trip_s)
        return clock_problems(name, round(ahead_s), f"that of the leader {self.leader}")


def report_of(problems: Iterable[Problem]) -> Report:
    """Return the first problems of a host, cut to the limits of a report.

    Public problems say that the host is cut off, as it is for a moment in each election.
    """
    return tuple(
        Reported(
            each.code,
            _cut(each.fact),
            _cut(each.remedy),
            _cut(each.subject),
            each.warning,
            each.settles or each.public,
            tuple(map(_cut, each.about[:ABOUT_MAX])),
            _cut(each.part),
        )
        # Any user of the host can cause these, so they displace no other problem.
        for each in sorted(problems, key=lambda each: each.code == "program_failing")
    )[:REPORTED_MAX]


def _cut(text: str) -> str:
    text = text.encode(errors="replace").decode()  # the name of a file may not be UTF-8
    return text if len(text) <= TEXT_CHARS_MAX else text[: TEXT_CHARS_MAX - 1] + "…"
