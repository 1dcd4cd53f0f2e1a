"""`raftreg mesh retries`: learned retry delays of a service, and the measurements behind them."""

import math
from collections.abc import Iterator
from urllib.parse import quote

import click

from raftreg.mesh.stats.traffic_json import CurvePointJson, LearnedJson, PlanJson
from raftreg_cli.call import Call, with_client
from raftreg_cli.mesh.text import bar, duration, percent
from raftreg_cli.output import columns, plain_lines, printable

_WIDTH = 40
_POINTS = 16


@click.command()
@click.argument("service")
@with_client
async def retries(call: Call, service: str) -> None:
    """Show how long failures of SERVICE last, and the backoff before failed calls are retried.

    The proxies measure the failures. Delays are chosen so that most retries succeed with little
    extra load. `Raftreg.Learn` in service-defaults sets the limits.
    """
    found = await call.get(f"/v1/mesh/retries/{quote(service, safe='')}")
    call.show(found, "\n".join(picture(found)))


def picture(learned: LearnedJson) -> Iterator[str]:
    """Yield the lines: the measured curve, and the learned delays beside the default ones."""
    service = printable(learned["Service"])
    if not learned["Curve"]:
        yield f"No recent call to {service} had a temporary failure: no delays were learned."
        yield "Failed calls are retried after the default delays (exponential, with full jitter)."
        yield "`raftreg mesh top` lists the services that are called."
        return
    yield f"{service}: share of failures that are over after a time"
    yield ""
    yield from _curve(learned["Curve"], learned["Plan"])
    yield ""
    yield from _plans(learned)
    if learned["Plan"] is None:
        yield ""
        seen, needed = f"{learned['Failures']:,.0f}", f"{learned['FailuresMin']:,.0f}"
        yield f"No delays learned yet: {needed} recent failures are needed, there were {seen}."


def _curve(curve: list[CurvePointJson], plan: PlanJson | None) -> Iterator[str]:
    """Yield a bar for some points of the curve, and mark the times of retries."""
    begins = sum(point["RecoveredShare"] < 0.001 for point in curve)
    tail = curve[max(begins - 1, 0) :]
    shown = tail[:: -math.ceil(len(tail) / _POINTS)][::-1]
    delays = list(plan["DelaysMs"]) if plan is not None else []
    before = 0.0
    for point in shown:
        marks = [str(n + 1) for n, at in enumerate(delays) if before < at <= point["DelayMs"]]
        before = point["DelayMs"]
        share = point["RecoveredShare"]
        text = (
            f"{duration(point['DelayMs']):>8}  {bar(share, _WIDTH):<{_WIDTH}}  {percent(share):>7}"
        )
        yield f"{text}  <- retry {' and '.join(marks)}" if marks else text


def _plans(learned: LearnedJson) -> Iterator[str]:
    """Yield a table that compares the learned delays with the default ones."""
    rows = [
        (
            name,
            ", ".join(duration(each) for each in plan["DelaysMs"]) or "never",
            percent(plan["RecoveredShare"]),
            f"{plan['RepeatsExpected']:.2f}",
            duration(plan["WaitExpectedMs"]),
        )
        for name, plan in (("learned", learned["Plan"]), ("default", learned["Default"]))
        if plan is not None
    ]
    headers = ("", "RETRIES AFTER", "RECOVERS", "RETRIES PER FAILURE", "WAIT")
    yield from plain_lines(columns(headers, rows))
