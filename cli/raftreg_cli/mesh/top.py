"""`raftreg mesh top`: live table of the calls between services."""

import asyncio
import sys
from functools import partial
from typing import Literal

import click
from rich.console import Group
from rich.live import Live
from rich.text import Text

from raftreg.errors import RaftregError
from raftreg.mesh.stats.traffic_json import LegJson, TrafficJson, TrafficRowJson
from raftreg_cli.call import Call, with_client
from raftreg_cli.durations import Duration
from raftreg_cli.mesh.text import duration, percent, rate, short_target
from raftreg_cli.output import Columns, Output, columns, rich_table

PATH = "/v1/mesh/traffic"
EMPTY = (
    "No calls in the last 20 seconds. Only calls through a sidecar (`raftreg proxy --service "
    "NAME`) or a MeshClient are counted."
)
NONE_ARRIVED = "No call has reached an instance. `raftreg mesh top` shows denied and limited calls."
NO_LEGS = (
    "No calls to a service in a rollout in the last 20 seconds. `raftreg rollout start` begins a "
    "rollout."
)
NO_PATHS = (
    "No path had repeated calls of 100 ms or more in the last minutes. Only HTTP calls from "
    "`raftreg proxy`, an edge or a MeshClient are counted."
)
PATHS_NOTE = "Calls from Envoy are missing: it reports no paths."
_PATH_HEADERS = ("PATH", "CALLS", "TYPICAL", "SLOWEST INSTANCE", "TYPICAL THERE")
_HEADERS = ("CALLER", "SERVICE", "CALLS/S", "ERRORS", "P50", "P99", "RETRIES")
#: Fields of blocked calls. Each has a column while there are such calls.
_BLOCKED: tuple[Literal["Denied", "Limited"], ...] = ("Denied", "Limited")
_INSTANCE_HEADERS = ("SERVICE", "TARGET", "INSTANCE", "CALLS/S", "ERRORS", "MEAN")
_LEG_HEADERS = ("CALLER", "SERVICE", "ROUTE", "VERSION", "CALLS/S", "ERRORS", "4XX", "P50", "P90")


@click.command()
@click.option(
    "--once",
    is_flag=True,
    help="Print one table and exit. Default when the output is not a terminal.",
)
@click.option("--routes", is_flag=True, help="One row per route and status class (2xx, 4xx, 5xx).")
@click.option(
    "--legs",
    is_flag=True,
    help="Compare the old and the new version of services in a rollout, counting only first "
    "attempts.",
)
@click.option(
    "--instances",
    is_flag=True,
    help="One row per called instance, with the calls of all services. Retries count, too.",
)
@click.option(
    "--paths",
    is_flag=True,
    help="The slowest paths of --service in the last minutes. Needs `service` write.",
)
@click.option(
    "--service", default="", metavar="NAME", help="Show only calls from and to this service."
)
@click.option(
    "--interval",
    "interval_s",
    type=Duration(0.5, 3600, bare=True),
    default="2s",
    show_default=True,
    help="Time between two updates.",
)
@with_client
async def top(
    call: Call,
    once: bool,
    routes: bool,
    legs: bool,
    instances: bool,
    paths: bool,
    service: str,
    interval_s: float,
) -> None:
    """Show which services call which: rate, errors, latency and retries of the last 20 seconds.

    Errors are responses with status 5xx and calls without a response. DENIED and LIMITED appear
    while an intention or a rate limit blocks calls to a service. `*` combines callers, services or
    routes with few calls. `(unknown)` is a caller without a certificate.
    """
    if routes and legs:
        raise click.UsageError("--legs always has one row per route: leave out --routes.")
    if instances and (routes or legs):
        raise click.UsageError("--instances can't be combined with --routes or --legs.")
    if paths and (routes or legs or instances or not service):
        raise click.UsageError("--paths needs --service, and can't be combined with other views.")
    shape = leg_table if legs else partial(table, routes=routes)
    shape = instance_table if instances else path_table if paths else shape
    params = ({"service": service} if service else {}) | ({"paths": "true"} if paths else {})
    if once or call.output is Output.JSON or not sys.stdout.isatty():
        found = chosen(await call.get(PATH, **params), service)
        call.show(found, shape(found))
        if paths:
            click.echo(PATHS_NOTE, err=True)
        return
    with Live(Text("Loading…"), screen=True, auto_refresh=False) as live:
        last = Text("No data yet.")
        while True:
            try:
                found = chosen(await call.get(PATH, **params), service)
                picture = shape(found)
                last = rich_table(picture) if picture.rows else Text(picture.empty)  # type: ignore[assignment]
                note = PATHS_NOTE if paths else "Sums of the last 20 seconds."
                note += " Press Ctrl-C to exit."
            except RaftregError as error:
                note = f"Not updated: {error.message}"
            live.update(Group(last, Text(f"\n{note}", style="dim")), refresh=True)
            await asyncio.sleep(interval_s)


def chosen(traffic: TrafficJson, service: str) -> TrafficJson:
    """Return the calls from and to a service; "" selects all calls."""

    def wanted[Row: (TrafficRowJson, LegJson)](rows: list[Row]) -> list[Row]:
        return [row for row in rows if service in ("", row["Source"], row["Destination"])]

    if "Paths" in traffic:
        return traffic
    return TrafficJson(
        Edges=wanted(traffic["Edges"]),
        Rows=wanted(traffic["Rows"]),
        Legs=wanted(traffic.get("Legs", [])),
        Instances=[
            row for row in traffic.get("Instances", []) if service in ("", row["Destination"])
        ],
    )


def table(traffic: TrafficJson, *, routes: bool = False) -> Columns:
    """Return the traffic as a table.

    Args:
        traffic: JSON of `/v1/mesh/traffic`.
        routes: One row per route and status class, instead of one per pair of services.
    """
    found = traffic["Rows"] if routes else traffic["Edges"]
    blocked = [field for field in _BLOCKED if any(row.get(field) for row in found)]
    by_route = ("ROUTE", "CODE") if routes else ()
    rows = []
    for row in found:
        caller, service, *figures = _cells(row)
        route = (row["Route"] or "-", row["Code"]) if routes else ()
        shares = [percent(row.get(field, 0) / max(row["Count"], 1)) for field in blocked]
        rows.append((caller, service, *route, *figures, *shares))
    headers = (*_HEADERS[:2], *by_route, *_HEADERS[2:], *map(str.upper, blocked))
    return columns(headers, rows, EMPTY)


def leg_table(traffic: TrafficJson) -> Columns:
    """Return the calls to both versions of services in a rollout as a table."""
    rows = [
        (
            row["Source"] or "(unknown)",
            row["Destination"],
            row["Route"] or "-",
            row["Leg"],
            rate(row["PerSecond"]),
            percent(row["ErrorShare"]),
            percent(row["ClientErrorShare"]),
            duration(row["P50Ms"]),
            duration(row["P90Ms"]),
        )
        for row in traffic.get("Legs", [])
    ]
    return columns(_LEG_HEADERS, rows, NO_LEGS)


def instance_table(traffic: TrafficJson) -> Columns:
    """Return the calls by instance as a table."""
    rows = [
        (
            row["Destination"],
            short_target(row["Target"]),
            row["Instance"],
            rate(row["PerSecond"]),
            percent(row["ErrorShare"]),
            duration(row["MeanMs"]),
        )
        for row in traffic.get("Instances", [])
    ]
    is_blocked = any(edge.get(field) for edge in traffic["Edges"] for field in _BLOCKED)
    return columns(_INSTANCE_HEADERS, rows, NONE_ARRIVED if is_blocked else EMPTY)


def path_table(traffic: TrafficJson) -> Columns:
    """Return the slowest paths of a service as a table."""
    rows = [
        (
            "(others)" if row["Path"] == "*" else row["Path"],
            str(row["Count"]),
            duration(row["TypicalMs"]),
            row["Instance"],
            duration(row["InstanceMs"]),
        )
        for row in traffic.get("Paths", [])
    ]
    too_old = "The servers are too old to know paths."
    return columns(_PATH_HEADERS, rows, NO_PATHS if "Paths" in traffic else too_old)


def _cells(row: TrafficRowJson) -> tuple[str, ...]:
    return (
        row["Source"] or "(unknown)",
        row["Destination"],
        rate(row["PerSecond"]),
        percent(row["ErrorShare"]),
        duration(row["P50Ms"]),
        duration(row["P99Ms"]),
        str(row["Retries"]),
    )
