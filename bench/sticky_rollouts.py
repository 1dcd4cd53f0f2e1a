"""`python -m bench.sticky_rollouts` simulates the judge of rollouts with calls of users.

With `Sticky`, all calls of a user go to the same version. Some users call much more than others,
and some have data of their own that cause errors. If each call counted, a version would be undone
because of the users that it got. The last column shows how often.
"""

import math
from itertools import accumulate
from random import Random
from typing import Final

import click
import msgspec
from rich.console import Console
from rich.table import Table

from raftreg.core.config.entries.rollout import RolloutLimits
from raftreg.mesh.events import VersionCalled
from raftreg.mesh.rollout.judge import Judge
from raftreg.mesh.rollout.leg_counts import LegCounts
from raftreg.mesh.rollout.legs import STICKY_NUMBERS, Leg
from raftreg.mesh.rollout.verdict import Result
from raftreg.mesh.types import Outcome

REPORT_S: Final = 2.0
CALLS_A_REPORT: Final = 400
HOSTS: Final = 2  #: A user's calls come through the proxies of several hosts.
MEDIAN_S: Final = 0.012


class Users(msgspec.Struct, frozen=True, kw_only=True):
    """The users of a service.

    Attributes:
        count: Number of users.
        sigma: Spread of the logarithms of their rate of calls and of their latency.
        broken: Share of users with data that make half of their calls fail.
        worse: Share of the calls to the new version that fail for another reason.
        worse_from_s: Time in the step when these failures begin.
    """

    count: int = 2000
    sigma: float = 1.0
    broken: float = 0.02
    worse: float = 0.0
    worse_from_s: float = 0.0


class Simulation:
    """A step of a rollout.

    Args:
        users: The users.
        share: Share of users with the new version.
        rng: Source of chance.
        sticky: Whether proxies know of the users; if not, each call counts.
    """

    def __init__(self, users: Users, share: float, rng: Random, *, sticky: bool = True) -> None:
        self._users = users
        self._rng = rng
        self._sticky = sticky
        self._judge = Judge(RolloutLimits())
        self._now_s = 0.0
        count = range(users.count)
        self._new = [rng.random() < share for _ in count]
        self._broken = [rng.random() < users.broken for _ in count]
        self._median_s = [MEDIAN_S * math.exp(rng.gauss(0, users.sigma / 2)) for _ in count]
        self._numbers = [rng.randrange(STICKY_NUMBERS) for _ in count]
        self._rates = list(accumulate(math.exp(rng.gauss(0, users.sigma)) for _ in count))

    def run(self, length_s: float) -> Result:
        """Return "worse" as soon as the judge finds it; otherwise the verdict at the end."""
        result = Result.UNCLEAR
        while self._now_s < length_s and result is not Result.WORSE:
            self._now_s += REPORT_S
            for host, counts in enumerate(self._calls()):
                self._judge.add(f"host-{host}", counts.rows(), self._now_s)
            result = self._judge.verdict().result
        return result

    def _calls(self) -> list[LegCounts]:
        """Return the calls of a report, as the proxy of each host has counted them."""
        hosts = [LegCounts() for _ in range(HOSTS)]
        users = range(self._users.count)
        for user in self._rng.choices(users, cum_weights=self._rates, k=CALLS_A_REPORT):
            leg = Leg.NEW if self._new[user] else Leg.OLD
            number = self._numbers[user] if self._sticky else None
            event = VersionCalled("api", "/", "web", leg, self._outcome(user), sticky=number)
            hosts[self._rng.randrange(HOSTS)].count(event)
        return hosts

    def _outcome(self, user: int) -> Outcome:
        users, rng = self._users, self._rng
        worse = users.worse if self._new[user] and self._now_s >= users.worse_from_s else 0.0
        if rng.random() < (0.5 if self._broken[user] else worse):
            return Outcome(status=500)
        return Outcome(
            status=200, duration_s=rng.lognormvariate(math.log(self._median_s[user]), 0.5)
        )


def worse_share(
    users: Users, share: float, runs: int, *, length_s: float = 300.0, sticky: bool = True
) -> float:
    """Return the share of simulated steps in which the new version is called worse."""
    found = [
        Simulation(users, share, Random(f"users {number}"), sticky=sticky).run(length_s)
        for number in range(runs)
    ]
    return found.count(Result.WORSE) / runs


CASES: Final = {
    "same": Users(),
    "same, few users": Users(count=200),
    "same, many users": Users(count=50_000),
    "5 % errors": Users(worse=0.05),
    "30 % errors after 3 minutes": Users(worse=0.3, worse_from_s=180.0),
}


@click.command()
@click.option("--runs", default=20, show_default=True, help="Steps of each case.")
def main(runs: int) -> None:
    """Simulate steps of five minutes, and print how often the new version is undone."""
    table = Table("new version", "at", "undone", "undone if each call counts")
    for name, users in CASES.items():
        for share in (0.05, 0.5):
            cells = (worse_share(users, share, runs, sticky=sticky) for sticky in (True, False))
            table.add_row(name, f"{share:.0%}", *(f"{cell:.2%}" for cell in cells))
    Console().print(table)


if __name__ == "__main__":
    main()
