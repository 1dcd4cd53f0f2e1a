"""`raftreg chaos`: hits real instances for a short time, and shows what their callers saw."""

import asyncio
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final, get_args

import click

from raftreg.client.options import segment
from raftreg.config.chaos import FaultName
from raftreg.durations import format_duration
from raftreg.errors import Conflict, NotFound
from raftreg.mesh.chaos.picture import svg
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, with_client
from raftreg_cli.chaos.text import headline, plan_lines, report_lines, verdict
from raftreg_cli.config.cut_calls import try_write, warn
from raftreg_cli.config.editing import entry_of
from raftreg_cli.durations import Duration
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns, printable
from raftreg_cli.values import not_blank

PATH: Final = "/v1/mesh/chaos"
#: Number of an experiment; scheduled ones have more than that.
_ID: Final = re.compile(r"[0-9]+(-[0-9a-f]{8})?")

_EXAMPLES = """\b
Examples:
  raftreg chaos on --for 8h
  raftreg chaos allow api
  raftreg chaos start api maintenance --for 60s
  raftreg chaos report
"""


@click.group(cls=LazyGroup, epilog=_EXAMPLES)
def chaos() -> None:
    """Inject a short fault into a live instance and measure its effect.

    Chaos experiments must be allowed in three places: for the cluster, on the host, and for the
    service. Every fault expires by itself.
    """


@chaos.command("start")
@click.argument("service")
@click.argument("fault", type=click.Choice(get_args(FaultName)), metavar="FAULT")
@click.argument("value", required=False)
@click.option(
    "--percent",
    type=click.FloatRange(0, 100),
    help="Percentage of the calls that are delayed or fail.",
)
@click.option(
    "--instance",
    type=not_blank,
    metavar="ID",
    help="Target instance.  [default: one that gets traffic]",
)
@click.option(
    "--for",
    "for_s",
    type=Duration(),
    default="60s",
    show_default=True,
    help="Duration of the fault.",
)
@click.option(
    "--repeat",
    "repeat_s",
    type=Duration(),
    help="With kill: kill one instance after another, at this interval.",
)
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--yes", "-y", is_flag=True, hidden=True, expose_value=False)  # scripts pass it
@harmless
@with_author
@with_client
async def start(
    call: Call,
    /,
    service: str,
    fault: str,
    dry_run: bool,
    author_headers: Mapping[str, str],
    **wanted: Any,
) -> None:
    """Inject FAULT into an instance of SERVICE, and show the plan.

    FAULT is kill, pause, delay, errors, reset, exhaust or maintenance. VALUE is the time of a delay
    (300ms), or the status of errors (503). For reset and exhaust it is the service whose calls from
    the instance fail.

    The fault begins after the calls to SERVICE were measured for 30 seconds as a baseline. It is
    stopped early if SERVICE misses its objective (`Raftreg.Objective` in service-defaults).
    """
    body = {"Service": service, "Fault": fault, **_fields(wanted)}
    plan = (await call.client.request("PUT", PATH, params={"dry-run": ""}, json=body)).json()
    if dry_run:
        call.show(plan, _text(plan_lines(plan)))
        return
    click.echo(_text(plan_lines(plan)), err=True)
    body["Instance"] = f"{plan['Node']}/{plan['Instance']}"
    response = await call.client.request(
        "PUT", PATH, json=body, headers=author_headers, repeat_s=0.0
    )
    found = response.json()
    number = found["ID"]
    call.show(found, f"Experiment {number} begins. To end it: raftreg chaos stop {number}")


def _fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that were given, as fields of the API."""
    durations = {"for_s": "For", "repeat_s": "Repeat"}
    names = {"instance": "Instance", "value": "Value", "percent": "Percent"}
    given = {option: value for option, value in options.items() if value is not None}
    return {names[option]: value for option, value in given.items() if option in names} | {
        durations[option]: format_duration(value)
        for option, value in given.items()
        if option in durations
    }


@chaos.command("stop")
@click.argument("which", metavar="[ID|SERVICE]", required=False)
@harmless
@with_author
@with_client
async def stop(call: Call, which: str | None, author_headers: Mapping[str, str]) -> None:
    """Stop one experiment, the experiments of a service, or all."""
    if which is not None and _ID.fullmatch(which):
        path, params = f"{PATH}/{which}/stop", {}
    else:
        path, params = f"{PATH}/stop", {} if which is None else {"service": which}
    found = (await call.client.request("PUT", path, params=params, headers=author_headers)).json()
    rows = found if isinstance(found, list) else [found]
    text = _text(
        f"Experiment {row['ID']}: {headline(row) if 'Service' in row else row['State']}"
        for row in rows
    )
    if which and not rows:
        note = f"Nothing found for {which!r}: `raftreg chaos list` shows the other experiments."
        click.echo(note, err=True)
    call.show(found, text or "No experiment runs.")


@chaos.command("allow")
@click.argument("service")
@harmless
@with_author
@with_client
async def allow(call: Call, service: str, author_headers: Mapping[str, str]) -> None:
    """Allow chaos experiments on SERVICE.

    This sets Raftreg.Chaos.Enabled in its service-defaults, and keeps their other fields.
    """
    await call.warn_if_unregistered(service)
    entry: dict[str, Any] = {"Kind": "service-defaults", "Name": service}
    entry |= await entry_of(call, "service-defaults", service)
    params = {"cas": entry.pop("ModifyIndex", 0)}
    entry.pop("CreateIndex", None)
    entry.setdefault("Raftreg", {}).setdefault("Chaos", {})["Enabled"] = True
    warnings = await try_write(call, [{"Write": entry}])
    written = await call.client.request(
        "PUT", "/v1/config", params=params, json=entry, headers=author_headers
    )
    if written.json() is not True:
        raise Conflict(f"the service-defaults of {service!r} were changed meanwhile: try again")
    call.show(entry, _text([f"The owner of {service} agrees to experiments."]))
    warn(warnings)


@chaos.command("on")
@click.option(
    "--for",
    "for_s",
    type=Duration(above_zero=True),
    help="Time for which experiments are allowed.  [default: no limit]",
)
@click.option(
    "--hours", metavar="SPAN", help='Times at which faults may begin: "Mon-Fri 09:00-15:00".'
)
@click.option("--time-zone", metavar="ZONE", help="Time zone of --hours, such as Europe/Berlin.")
@harmless
@with_author
@with_client
async def on(
    call: Call,
    /,
    for_s: float | None,
    hours: str | None,
    time_zone: str | None,
    author_headers: Mapping[str, str],
) -> None:
    """Allow chaos experiments in this cluster."""
    body = {"Enabled": True, "Hours": hours or "", "TimeZone": time_zone or ""}
    if for_s is not None:
        body["For"] = format_duration(for_s)
    await _agree(call, body, author_headers)


@chaos.command("off")
@harmless
@with_author
@with_client
async def off(call: Call, author_headers: Mapping[str, str]) -> None:
    """Stop all chaos experiments in this cluster, and allow no new ones."""
    await _agree(call, {"Enabled": False}, author_headers)


async def _agree(call: Call, body: Mapping[str, Any], headers: Mapping[str, str]) -> None:
    """Write the cluster's agreement, and show it."""
    found = (await call.client.request("PUT", f"{PATH}/cluster", json=body, headers=headers)).json()
    until = f" until {found['Until']}" if found["Until"] else ""
    hours = f", {found['Hours']} {found['TimeZone']}" if found["Hours"] else ""
    text = f"Experiments are on{until}{hours}." if found["Enabled"] else "Experiments are off."
    call.show(found, text)


@chaos.command("list")
@with_client
async def list_(call: Call) -> None:
    """List the experiments, the newest first."""
    rows = await call.get(PATH)
    headers = ("ID", "BEGAN", "SERVICE", "FAULT", "INSTANCE", "STATE", "RESULT", "AUTHOR")
    shown = [
        (
            row["ID"],
            row["Began"],
            row["Service"],
            row["Fault"],
            f"{row['Node']}/{row['Instance']}",
            row["State"],
            verdict(row),
            row["Author"],
        )
        for row in rows
    ]
    call.show(rows, columns(headers, shown))


@chaos.command("report")
@click.argument("number", metavar="[ID]", required=False)
@click.option(
    "--svg",
    "file",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write the chart to an SVG file.",
)
@with_client
async def report(call: Call, number: str | None, file: Path | None) -> None:
    """Show what the callers of the service saw before, during and after the fault.

    Without ID it shows the last experiment.
    """
    if number is None:
        rows = await call.get(PATH)
        if not rows:
            raise NotFound("there is no experiment yet: `raftreg chaos start` begins one")
        number = rows[0]["ID"]
    found = await call.get(f"{PATH}/{segment(number)}")
    if file is not None:
        await asyncio.to_thread(file.write_text, svg(found))
    call.show(found, _text(report_lines(found)))


def _text(lines: Iterable[str]) -> str:
    """Join lines with texts of the registry."""
    return "\n".join(map(printable, lines))
