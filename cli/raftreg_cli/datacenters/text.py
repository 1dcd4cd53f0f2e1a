"""Texts about other datacenters. Pure."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from raftreg.server.datacenters.outages import state
from raftreg.wording import duration_text
from raftreg_cli.output import Columns, columns

if TYPE_CHECKING:
    from raftreg.schema.datacenters import DatacenterJson


def table(others: Sequence[DatacenterJson]) -> Columns:
    """Return a row for each datacenter. The column of policies appears only if any is granted."""
    headers = ("NAME", "STATE", "RTT", "INSTANCES", "AGE", "MAY CALL HERE", "POLICIES")
    end = None if any(other.policies for other in others) else -1
    rows = [
        (
            other.name,
            state(other),
            "-" if other.rtt_s is None else f"{other.rtt_s * 1000:.0f} ms",
            "-" if other.age_s is None else f"{other.instances:,}",
            "-" if other.age_s is None else age(other.age_s),
            " ".join(other.services) or "-",
            " ".join(other.policies) or "-",
        )[:end]
        for other in others
    ]
    empty = "No other datacenter is joined. `raftreg datacenter invite` invites one."
    return columns(headers[:end], rows, empty)


def age(age_s: float) -> str:
    """Format the age of a copy."""
    return f"{age_s:.1f} s" if age_s < 10 else duration_text(age_s)


def summary(other: DatacenterJson) -> str:
    """Return the state of a datacenter, and the age of its copy."""
    copy = "no copy yet" if other.age_s is None else f"copy {age(other.age_s)} old"
    return f"datacenter {other.name}: {other.state}, {copy}"
