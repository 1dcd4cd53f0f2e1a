"""Texts of `raftreg chaos`. Pure."""

from collections.abc import Iterator, Mapping
from typing import Any

from raftreg.mesh.chaos.picture import lines
from raftreg.wording import counted


def plan_lines(plan: Mapping[str, Any]) -> Iterator[str]:
    """Yield what an experiment would do, and whom it would affect."""
    count = counted(plan["Instances"], "instance")
    to = f" to {plan['Value']}" if plan["Fault"] in ("reset", "exhaust") else ""
    yield (
        f"Would {_deed(plan['Fault'])} {plan['Instance']} on {plan['Node']} (1 of {count}, "
        f"{plan['Healthy']} healthy){to} for {plan['For']}."
    )
    if plan.get("PerSecond") == 0:
        yield f"Warning: {plan['Instance']} gets no calls now, so the fault may hit none."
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
    if found.get("Percent", 100) < 100:
        fault += f" for {found['Percent']:g} % of the calls"
    begin = f"{found['Service']}, {fault} at {found['Instance']}, {found['For']}"
    return f"{begin}: {verdict(found)}"


def verdict(found: Mapping[str, Any]) -> str:
    """Return "passed" for a fault that had an effect and lasted, else the reason or state."""
    if found["State"] in ("after", "done") and not found["Reason"]:
        return "passed"
    return found["Reason"] or str(found["State"])


def report_lines(found: Mapping[str, Any]) -> Iterator[str]:
    """Yield the report of an experiment."""
    yield headline(found)
    if found["Began"]:
        yield from lines(found)
    if found["Began"] and found["State"] != "running":
        yield from _reach(found)
    for name, each in found["Callers"].items():
        yield f"{name or '(unknown)'}: {each['Errors']:,} of {each['Calls']:,} calls failed."
    if found["State"] in ("running", "after"):
        yield f"The experiment is not over ({found['State']})."


def _reach(found: Mapping[str, Any]) -> Iterator[str]:
    """Yield how many calls a fault has hit."""
    hit, before = found.get("Hit"), found.get("CallsBefore")
    text = "How many calls the fault hit is not known."
    if hit is not None:
        text = f"The fault hit {counted(hit, 'call')}."
    if before is not None:
        text += f" Its target got {counted(before, 'call')} in the minute before."
    yield text
    if found.get("Verdict") == "no-effect" and before == 0:
        yield f"Calls by instance: raftreg mesh top --instances --service {found['Service']}"
