"""Texts of `raftreg rollout`. Pure."""

from collections.abc import Mapping
from typing import Any, Final

from raftreg_cli.mesh.text import duration, percent, rate
from raftreg_cli.output import printable

Json = Mapping[str, Any]
_CALLS_PER_SECOND_MIN: Final = 1.0
#: A smaller share of calls that are not compared is not worth a line.
_UNJUDGED_MIN: Final = 0.01


def headline(found: Json) -> str:
    """Return the state of a rollout in one line."""
    service, new, reason = found["Service"], found["New"], found["Reason"]
    share = f"{found['Share']:g} %"
    match found["State"]:
        case "judging" | "watching":
            text = f"{new} has {share} of the calls (step {found['Step']} of {len(found['Steps'])})"
        case "paused":
            text = f"paused at {share}" + (f": {reason}" if reason else "")
        case "undone":
            text = f"undone at {_last_share(found)}" + (f": {reason}" if reason else "")
        case state:
            text = f"{state}: " + (reason or f"{new} has {share} of the calls")
    return printable(f"{service}: {text}")


def _last_share(found: Json) -> str:
    """Return the share before the new version was undone."""
    return f"{found['Steps'][found['Step'] - 1]:g} %"


def remaining_calls(found: Json) -> list[str]:
    """Tell which calls an undone version still gets; empty if the rollout was not undone so."""
    if found["State"] != "undone" or found["Reason"].endswith("was restored"):
        return []
    new = printable(found["New"])
    return [
        f"{new} still gets the calls that no other version can take: while their instances are "
        "unhealthy,",
        f"unreachable, or behind an open Breaker that you wrote. Stop {new} to end that.",
        "Figures of calls cover the last 20 s, so they show its earlier calls for that long.",
    ]


def status_lines(found: Json) -> list[str]:
    """Return a rollout with its comparison."""
    lines, compared = [headline(found)], found["Comparison"]
    if compared is None:
        return lines + remaining_calls(found)
    if found["State"] != "paused":
        lines[0] += f", for {duration(found['StepSeconds'] * 1000)}"
    if compared["Waiting"]:
        return [*lines, f"waiting for healthy instances of {printable(found['New'])}"]
    names = ("others", printable(found["New"]))
    width = max(map(len, names))
    lines.append(f"{'':{width}}  {'calls':>9}  {'errors':>7}  {'4xx':>7}  {'p50':>8}  {'p90':>8}")
    lines += [
        f"{name:{width}}  {calls['Calls']:>9,}  {percent(calls['ErrorShare']):>7}  "
        f"{percent(calls['ClientErrorShare']):>7}  {duration(calls['P50Ms']):>8}  "
        f"{duration(calls['P90Ms']):>8}"
        for name, calls in zip(names, (compared["Old"], compared["New"]), strict=True)
    ]
    needed = compared["CallsNeeded"]
    more = f"; about {needed:,} more calls to {names[1]} are needed" if needed else ""
    return [*lines, f"verdict: {compared['Verdict']}{more}", *_unjudged(compared)]


def _unjudged(found: Json) -> list[str]:
    """Describe the calls that are not compared."""
    share = found["UnjudgedShare"]
    if share < _UNJUDGED_MIN:
        return []
    return [
        f"{percent(share)} of the calls are not compared: they come past the mesh, or by Envoy."
    ]


def started(found: Json, forecast: Json) -> str:
    """Return the answer to `start`."""
    service, new = printable(found["Service"]), printable(found["New"])
    text = (
        f"{service}: {found['Share']:g} % of the calls go to {new} (revision {found['Revision']})."
    )
    return f"{text} {_first_step(forecast)}\nTo undo it: raftreg rollout undo {service}"


def _first_step(forecast: Json) -> str:
    """Tell how long the first step takes."""
    per_second, step = forecast["Traffic"]["PerSecond"], forecast["Steps"][0]
    if step["Alike"] is None:
        return "There are no calls at the moment."
    text = f"At {rate(per_second)} calls a second this step takes about {_time(step['Alike'])}."
    if per_second * step["Share"] / 100 < _CALLS_PER_SECOND_MIN:
        text += " The new version gets less than one call a second: a larger first step is quicker."
    return " ".join((text, *_notes(forecast)))


def _notes(forecast: Json) -> list[str]:
    """Return sentences about what makes the comparison take longer."""
    notes = _unjudged(forecast["Traffic"])
    if forecast.get("Sticky"):
        notes.append("Each value of Sticky counts once: with few users it takes longer.")
    return notes


def forecast_lines(service: str, new: str, forecast: Json) -> list[str]:
    """Return the answer to `start --dry-run`."""
    traffic = forecast["Traffic"]
    if not traffic["PerSecond"]:
        return [printable(f"{service} gets no calls at the moment, so nothing can be forecast.")]
    lines = [f"At {service}'s present traffic ({rate(traffic['PerSecond'])} calls a second):"]
    lines += [
        f"{new} at {step['Share']:g} %: alike after {_time(step['Alike'])}; undone at twice the "
        f"limit after {_time(step['Errors'])} (errors) or {_time(step['Latency'])} (latency)"
        for step in forecast["Steps"]
    ]
    return [printable(line) for line in (*lines, *_notes(forecast))]


def history_row(row: Json) -> tuple[object, ...]:
    """Return the cells of a change."""
    reason = row["Reason"] or row["Message"]
    share = f"{row['Share']:g} %"
    return (row["Revision"], row["Time"], row["New"], share, row["State"], row["Author"], reason)


def _time(seconds: float) -> str:
    return duration(seconds * 1000)
