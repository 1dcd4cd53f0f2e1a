"""Problems of other datacenters that are down. These are warnings: each works alone. Pure."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from raftreg.problems import Problem
from raftreg.wording import duration_text

if TYPE_CHECKING:
    from raftreg.schema.datacenters import DatacenterJson

#: Reasons that have their own remedy.
UNKNOWN_JOIN: Final = "the other side has removed this datacenter"
NO_LEADER: Final = "it has no leader"


def state(other: DatacenterJson) -> str:
    """Return "up", "down for 2m10s", or "down" if there is no copy of the catalog."""
    if other.state == "up" or other.age_s is None:
        return other.state
    return f"down for {duration_text(other.age_s)}"


def outage(other: DatacenterJson) -> str:
    """Describe a datacenter that is down, with the last error."""
    reason = other.reason and f" ({other.reason})"
    return f"datacenter {other.name} is {state(other)}{reason}"


def remedy(other: DatacenterJson) -> str:
    """Return the next step for a datacenter that is down."""
    if other.paused:
        return "If this cluster is no drill, run `sudo raftreg datacenter resume`."
    if other.ignored:
        return (
            f"Stop the cluster that {other.name} follows. If that is a mistaken recovery of this "
            "one, also stop the servers here, and run `sudo raftreg operator recover --force` on "
            "one of them."
        )
    if UNKNOWN_JOIN in other.reason:
        return (
            "To renew the join, run `raftreg datacenter invite` and `join` with --replace. To end "
            f"it, run `raftreg datacenter remove {other.name}`."
        )
    if other.reason == NO_LEADER:
        return f"Run `raftreg status` in {other.name}."
    return (
        f"Check that the servers here reach {', '.join(other.addresses)}. If it is gone for good, "
        f"run `raftreg datacenter remove {other.name}`."
    )


def outages(others: Iterable[DatacenterJson]) -> Iterator[Problem]:
    """Yield a warning for each datacenter that is down."""
    for other in others:
        if other.state == "down":
            lookups = "fail" if other.age_s is None else "get old data"
            yield Problem(
                "datacenter_down",
                f"The {outage(other)}. Lookups there {lookups}, and other requests to it fail.",
                remedy(other),
                warning=True,
                subject=f"datacenter {other.name}",
                settles=True,
            )
