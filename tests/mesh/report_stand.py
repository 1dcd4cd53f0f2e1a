"""Reports as proxies send them."""

from collections.abc import Iterable, Mapping
from typing import Any

from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.resilience.recovery import Recoveries
from raftreg.mesh.stats.breaker_rows import BreakerRow
from raftreg.mesh.stats.report import MeshReport, ReportBuffer
from raftreg.mesh.stats.traffic import Traffic
from raftreg.mesh.types import Outcome

OK = Outcome(status=200, duration_s=0.01)
BAD = Outcome(status=503, duration_s=0.5)


class Proxy:
    """A proxy that reports calls.

    Args:
        life: Name of its process.
        caller: Name of its service.
    """

    def __init__(self, life: str = "life-1", caller: str = "web") -> None:
        self._unsent = ReportBuffer(life, 0.0)
        self._caller = caller

    def report(
        self,
        calls: Mapping[str, Iterable[Outcome]] | None = None,
        failures: Mapping[str, int] | None = None,
        wanted: Iterable[str] = (),
        breakers: Iterable[BreakerRow] = (),
    ) -> MeshReport:
        """Return the report of the next window.

        Args:
            calls: Results of calls, by service.
            failures: Number of failures that ended after 0.2 to 0.4 seconds, by service.
            wanted: Services for which a plan is requested.
            breakers: States of breakers.
        """
        traffic = Traffic()
        for service, outcomes in (calls or {}).items():
            for outcome in outcomes:
                traffic.count(self._caller, service, "", outcome)
        self._unsent.add(traffic, [(name, _seen(n)) for name, n in (failures or {}).items()])
        return self._unsent.report(1.0, wanted, breakers=tuple(breakers))


def breaker(state: State | None = State.CLOSED, service: str = "api", **given: Any) -> BreakerRow:
    """Return the state of a breaker of "web"; without other values, its bulkhead is empty."""
    numbers = {"age_s": 60.0, "in_flight": 0, "waiting": 0, "limit": 100, "instances": 2}
    return BreakerRow(
        **{
            "caller": "web",
            "service": service,
            "target": f"{service}.default.default.dc1",
            "state": state,
            "ejected": 0,
            **numbers,
            **given,
        }
    )


def _seen(count: int) -> Recoveries:
    found = Recoveries()
    for _ in range(count):
        found.observe(0.2, 0.4)
    return found
