"""Texts of `raftreg chaos`. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from raftreg.mesh.chaos.picture import lines
from raftreg_cli.output import counted


def plan_lines(plan: Mapping[str, Any]) -> Iterator[str]:
    """Yield what an experiment would do, and whom it would affect."""
    count = counted(plan["Instances"], "instance")
    to = f" to {plan['Value']}" if plan["Fault"] in ("reset", "exhaust") else ""
    yield (
        f"Would {_deed(plan['Fault'])} {plan['Instance']} on {plan['Node']} (1 of {count}, "
        f"{plan['Healthy']} healthy){to} for {plan['For']}."
    )
    callers = ", ".join(f"{name or '?'} {rate:g}/s" for name, rate in plan["Callers"].items())
    goal, now = plan["Objective"], plan["Now"]
    yield (
        f"Callers: {callers or 'none seen yet'}. Objective of {plan['Service']}: errors up to "
        f"{100 * goal['ErrorShare']:.3g} %, p99 up to {goal['P99Ms']:g} ms; now "
        f"{100 * now['ErrorShare']:.2g} %, {now['P99Ms']:.0f} ms."
    )


def _deed(fault: str) -> str:
    deeds = {
        "maintenance": "take out of discovery",
        "delay": "delay calls to",
        "errors": "let calls fail at",
        "reset": "reset connections of",
        "exhaust": "refuse calls of",
    }
    return deeds.get(fault, fault)


def headline(found: Mapping[str, Any]) -> str:
    """Return an experiment and its result in one line."""
    fault = f"{found['Fault']} {found['Value']}".strip()
    begin = f"{found['Service']}, {fault} at {found['Instance']}, {found['For']}"
    return f"{begin}: {verdict(found)}"


def verdict(found: Mapping[str, Any]) -> str:
    """Return "held" for a fault that lasted its time, and else the state with its reason."""
    if found["State"] in ("after", "done") and not found["Reason"]:
        return "held"
    return found["Reason"] or str(found["State"])


def report_lines(found: Mapping[str, Any]) -> Iterator[str]:
    """Yield the report of an experiment."""
    yield headline(found)
    if found["Began"]:
        yield from lines(found)
    for name, each in found["Callers"].items():
        yield f"{name or '(unknown)'}: {each['Errors']:,} of {each['Calls']:,} calls failed."
    if found["State"] in ("running", "after"):
        yield f"The experiment is not over ({found['State']})."
