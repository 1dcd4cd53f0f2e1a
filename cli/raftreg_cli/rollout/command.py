"""`raftreg rollout`: gives a new version of a service more calls, step by step."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import click

from raftreg.client.options import segment
from raftreg.durations import format_duration
from raftreg.errors import Conflict, Forbidden
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, with_client
from raftreg_cli.config.cut_calls import cuts_calls, try_write, warn
from raftreg_cli.config.editing import entry_of
from raftreg_cli.durations import Duration
from raftreg_cli.harms import confirm, harmless, harms
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns
from raftreg_cli.rollout.text import (
    forecast_lines,
    headline,
    history_row,
    remaining_calls,
    started,
    status_lines,
)

PATH: Final = "/v1/mesh/rollouts"
#: Longest wait of one request for a change.
POLL_S: Final = 60.0
#: Exit codes of `status` by the state of the rollout.
EXIT_CODES: Final[Mapping[str, int]] = {"done": 0, "undone": 5, "taken over": 5, "paused": 6}
TIME_IS_UP: Final = 7

_EXAMPLES = """\b
Examples:
  raftreg rollout start api v2 --subset 'v2=Service.Meta.version == "v2"'
  raftreg rollout status api
  raftreg rollout undo api
"""


@click.group(cls=LazyGroup, epilog=_EXAMPLES)
def rollout() -> None:
    """Run a canary rollout with automatic rollback.

    The new version of a service gets more traffic step by step. At each step its errors and latency
    are compared with those of the other versions. If it is worse, it is rolled back at once.
    """


class _Steps(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.1
    """Shares in percent, as in 10/50/100."""

    name = "steps"

    def convert(self, value: Any, param: Any, ctx: Any) -> list[float]:
        """Return the numbers."""
        try:
            return [float(part.strip().removesuffix("%")) for part in str(value).split("/")]
        except ValueError:
            self.fail(f"{value!r}: write shares in percent, as in 10/50/100", param, ctx)


class _Share(click.ParamType):  # type: ignore[type-arg]
    """A percentage, which the command gets as a number from 0 to 1."""

    name = "percent"

    def convert(self, value: Any, param: Any, ctx: Any) -> float:
        """Return the share."""
        try:
            return float(str(value).removesuffix("%")) / 100
        except ValueError:
            self.fail(f"{value!r}: write a percentage, as in 1%", param, ctx)


@rollout.command("start")
@click.argument("service")
@click.argument("new", metavar="SUBSET")
@click.option(
    "--subset", metavar="NAME=FILTER", help="Define SUBSET by a filter, as in `mesh split`."
)
@click.option(
    "--steps",
    type=_Steps(),
    metavar="1/5/…",
    help="Percentage of the traffic at each step.  [default: 1/5/25/50/100]",
)
@click.option(
    "--errors", type=_Share(), help="Largest allowed increase of the error rate.  [default: 1%]"
)
@click.option(
    "--latency", type=_Share(), help="Largest allowed increase of the latency.  [default: 20%]"
)
@click.option("--step-min", type=Duration(), help="Minimum duration of a step.  [default: 60s]")
@click.option(
    "--warm-up",
    type=Duration(),
    help="Time before calls are compared. Without it, the latency of a new instance counts only "
    "after a minute.  [default: 10s]",
)
@click.option(
    "--unclear-max",
    type=Duration(),
    help="Pause if the result of a step is still inconclusive after this time.  [default: 1h]",
)
@click.option("--dry-run", is_flag=True, help="Only estimate how long the steps will take.")
@harmless
@with_author
@with_client
async def start(
    call: Call,
    /,
    service: str,
    new: str,
    subset: str | None,
    steps: list[float] | None,
    dry_run: bool,
    author_headers: Mapping[str, str],
    **limits: float | None,
) -> None:
    """Start a canary rollout of SUBSET, the new version of SERVICE.

    Start the instances of SUBSET after this command. They then get only the share of the current
    step. Without a rollout, they can get as many calls as the old ones.
    """
    body: dict[str, Any] = {"New": new, "Limits": _limits(limits)}
    if subset is not None:
        name, mark, body["Filter"] = subset.partition("=")
        if not mark or name.strip() != new:
            raise click.UsageError(f"--subset {subset!r}: write '{new}=FILTER'")
    if steps is not None:
        body["Steps"] = steps
    path = f"{PATH}/{segment(service)}"
    response = await call.client.request("PUT", path, params={"dry-run": ""}, json=body)
    forecast = response.json()
    if dry_run:
        call.show(forecast, "\n".join(forecast_lines(service, new, forecast)))
        return
    found = (await call.client.request("PUT", path, json=body, headers=author_headers)).json()
    call.show(found, started(found, forecast))
    resolver = await entry_of(call, "service-resolver", service)
    expression = resolver.get("Subsets", {}).get(new, {}).get("Filter", "")
    with suppress(Forbidden):  # the rollout has started, also if the token may read no instance
        if not await _is_healthy(call, service, expression):
            waits = f'{service}: waiting for healthy instances of "{new}" ({expression})'
            click.echo(waits, err=True)


def _limits(given: Mapping[str, float | None]) -> dict[str, Any]:
    """Return the limits in the format of the API."""
    names = {"errors": "Errors", "latency": "Latency"}
    durations = {"step_min": "StepMin", "warm_up": "WarmUp", "unclear_max": "UnclearMax"}
    known = {name: value for name, value in given.items() if value is not None}
    return {names[name]: value for name, value in known.items() if name in names} | {
        durations[name]: format_duration(value)
        for name, value in known.items()
        if name in durations
    }


async def _is_healthy(call: Call, service: str, expression: str) -> bool:
    """Return whether a subset has a healthy instance, by itself or through its sidecar."""
    for kind in ("service", "connect"):
        path = f"/v1/health/{kind}/{segment(service)}"
        if await call.get(path, filter=expression, passing=""):
            return True
    return False


@rollout.command("status")
@click.argument("service")
@click.option("--watch", type=bool, default=True, help="Wait for the end.  [default: true]")
@click.option(
    "--wait", "wait_s", type=Duration(), help="Maximum time to wait.  [default: no limit]"
)
@with_client
async def status(call: Call, service: str, watch: bool, wait_s: float | None) -> int:
    """Wait until the rollout of SERVICE has ended, or show it with --watch=false.

    Exit codes after the wait: 0 done, 5 rolled back (undone) or taken over, 6 paused, 7 --wait
    timed out.

    Codes 6 and 7 also keep the meaning that they have in every command: 6 no leader, server too
    busy or a read failed; 7 unknown outcome. To tell them apart, use --json: a failed request
    prints an object with the field `error` on stderr, and a paused rollout has the `State`
    "paused".
    """
    path = f"{PATH}/{segment(service)}"
    if not watch:
        present = await call.get(path)
        call.show(present, "\n".join(status_lines(present)))
        return 0
    found: dict[str, Any] = {}
    index, shown = 0, ""
    try:
        async with asyncio.timeout(wait_s):
            while found.get("State") not in EXIT_CODES:
                params = {"index": str(index), "wait": f"{POLL_S:g}s"} if index else {}
                response = await call.client.request(
                    "GET", path, params=params, deadline_s=2 * POLL_S
                )
                found, index = response.json(), response.index
                if (line := headline(found)) != shown:
                    call.show_line(found, line)
                    shown = line
    except TimeoutError:
        click.echo(f"{service}: not finished after {wait_s:g} s", err=True)
        return TIME_IS_UP
    for line in remaining_calls(found):
        click.echo(line, err=True)
    return EXIT_CODES[found["State"]]


@rollout.command("history")
@click.argument("service")
@with_client
async def history(call: Call, service: str) -> None:
    """List the changes of SERVICE's rollouts, the newest first."""
    rows = await call.get(f"{PATH}/{segment(service)}/history")
    headers = ("REVISION", "TIME", "VERSION", "SHARE", "STATE", "AUTHOR", "REASON")
    call.show(rows, columns(headers, [history_row(row) for row in rows]))


@rollout.command("pause")
@click.argument("service")
@harmless
@with_author
@with_client
async def pause(call: Call, service: str, author_headers: Mapping[str, str]) -> None:
    """Pause a rollout at its current step. A worse version is still rolled back."""
    await _command(call, service, "pause", author_headers)


@rollout.command("resume")
@click.argument("service")
@harmless
@with_author
@with_client
async def resume(call: Call, service: str, author_headers: Mapping[str, str]) -> None:
    """Resume a paused rollout. The comparison of its current step restarts."""
    await _command(call, service, "resume", author_headers)


@rollout.command("promote")
@click.argument("service")
@click.option("--full", is_flag=True, help="Go to 100 %, and end all automatic decisions.")
@harmless
@with_author
@with_client
async def promote(call: Call, service: str, full: bool, author_headers: Mapping[str, str]) -> None:
    """Advance a rollout to its next step, without waiting for the comparison."""
    await _command(call, service, "promote", author_headers, **({"full": ""} if full else {}))


@rollout.command("undo")
@click.argument("service")
@click.option(
    "--to-revision",
    "revision",
    type=click.IntRange(min=1),
    metavar="N",
    help="Restore splitter and resolver as of a revision in `rollout history`.",
)
@cuts_calls
@with_author
@with_client
async def undo(
    call: Call, service: str, revision: int | None, author_headers: Mapping[str, str]
) -> None:
    """Roll back: send all traffic back to the old version.

    The new version then gets only the calls that no other version can take. `undo` and `abort` are
    the same command.
    """
    params = {} if revision is None else {"revision": str(revision)}
    # The routing of a rollout fails over between the versions; an earlier one need not.
    cuts = await try_write(call, await _routing_at(call, service, revision) if revision else ())
    await _command(call, service, "undo", author_headers, **params)
    warn(cuts)


async def _routing_at(call: Call, service: str, revision: int) -> list[dict[str, Any]]:
    """Return the operations that restore splitter and resolver as of a revision."""
    found = []
    for kind in ("service-splitter", "service-resolver"):
        path = f"/v1/mesh/config/{kind}/{segment(service)}/versions/{revision}"
        known = await call.client.request("GET", path, accept=(200, 404))
        at = revision if known.status == 200 else 0  # 0: the entry did not exist
        found.append({"Restore": {"Kind": kind, "Name": service, "Revision": at}})
    return found


rollout.add_command(undo, "abort")


@rollout.command()
@click.argument("service")
@harms("sends the calls to other instances")
@with_author
@with_client
async def delete(call: Call, service: str, author_headers: Mapping[str, str]) -> None:
    """Delete a rollout that has ended, or whose service is gone.

    Its subsets, failovers and weights go with it, unless somebody else has changed the routing.
    """
    path = f"{PATH}/{segment(service)}"
    found = await call.get(path)  # fails for a mistyped name
    try:
        await call.client.request("DELETE", path, headers=author_headers)
    except Conflict as error:
        if found["State"] not in ("done", "undone"):
            raise
        confirm(error.message)
        await call.client.request("DELETE", path, params={"force": ""}, headers=author_headers)
    call.show({"Deleted": service}, f"The rollout of {service} was deleted.")


async def _command(
    call: Call, service: str, action: str, author_headers: Mapping[str, str], **params: str
) -> None:
    """Send a command and show the rollout after it."""
    path = f"{PATH}/{segment(service)}/{action}"
    response = await call.client.request("PUT", path, params=params, headers=author_headers)
    found = response.json()
    first = f"{headline(found)} (revision {found['Revision']})"
    call.show(found, "\n".join((first, *remaining_calls(found))))
