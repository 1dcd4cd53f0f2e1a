"""`raftreg mesh breakers`: breakers and bulkheads of all proxies."""

import click

from raftreg.mesh.stats.breaker_view import BreakerCountJson, BreakerJson, BreakersJson
from raftreg.wording import counted
from raftreg_cli.call import Call, with_client
from raftreg_cli.mesh.text import short_target
from raftreg_cli.output import Columns, columns

PATH = "/v1/mesh/breakers"
_HEADERS = ("STATE", "CALLER", "HOST", "SERVICE", "SINCE", "CALLS IN PROGRESS", "EJECTED INSTANCES")
_NO_PROXY = (
    "No proxy reports breakers. `raftreg proxy --service NAME` starts one; Envoy reports none."
)


@click.command()
@click.option("--all", "everything", is_flag=True, help="Show closed breakers, too.")
@click.option(
    "--service", default="", metavar="NAME", help="Show only calls from and to this service."
)
@with_client
async def breakers(call: Call, everything: bool, service: str) -> None:
    """Show open breakers, full bulkheads and ejected instances of all proxies, the worst first.

    SINCE is the time at which a breaker opened or, if it is closed, closed. An ejected instance
    gets no traffic from this host for some time, because it failed too often.
    """
    found = chosen(await call.get(PATH), service)
    call.show(found, table(found, everything=everything))


def chosen(found: BreakersJson, service: str) -> BreakersJson:
    """Return the breakers for calls from and to a service; "" selects all."""

    def wanted(row: BreakerJson | BreakerCountJson) -> bool:
        return service in {"", row["Source"], row["Destination"]}

    return BreakersJson(
        Edges=[row for row in found["Edges"] if wanted(row)],
        Rows=[row for row in found["Rows"] if wanted(row)],
    )


def table(found: BreakersJson, *, everything: bool = False) -> Columns:
    """Return the breakers as a table.

    Args:
        found: JSON of `/v1/mesh/breakers`.
        everything: Include breakers without a problem.
    """
    closed = sum(each["Closed"] for each in found["Edges"])
    calm = f"No problem: {counted(closed, 'closed breaker')}, no full bulkhead or ejected instance."
    rows = [_cells(row) for row in found["Rows"] if everything or needs_attention(row)]
    return columns(_HEADERS, rows, calm if found["Rows"] else _NO_PROXY)


def needs_attention(row: BreakerJson) -> bool:
    """Return whether calls are refused, wait, or avoid an instance."""
    is_full = row["Waiting"] > 0 or row["InFlight"] >= row["Limit"]
    return row["State"] in {"open", "half-open"} or is_full or row["Ejected"] > 0


def _cells(row: BreakerJson) -> tuple[str, ...]:
    waiting = f", {row['Waiting']} waiting" if row["Waiting"] else ""
    more = row["Ejected"] - len(row["EjectedInstances"])
    names = ", ".join([*row["EjectedInstances"], *([f"{more} more"] if more else [])])
    return (
        row["State"] or "off",
        _caller(row),
        row["Node"] or "(unknown)",
        _called(row),
        row["Since"],
        f"{row['InFlight']} of {row['Limit']}{waiting}",
        f"{row['Ejected']} of {row['Instances']}: {names}" if row["Ejected"] else "-",
    )


def _caller(row: BreakerJson) -> str:
    """Return the calling service, with the id of its instance if that tells more."""
    service, instance = row["Source"] or "(unknown)", row.get("SourceInstance", "")
    return service if instance in {"", service} else f"{service} ({instance})"


def _called(row: BreakerJson) -> str:
    """Return the called service, with the target if a split or failover has chosen another one."""
    target = short_target(row["Target"])
    return target if target == row["Destination"] else f"{row['Destination']} ({target})"
