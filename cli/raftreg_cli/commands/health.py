"""`raftreg health`: health checks with their output."""

from typing import Any

import click

from raftreg.client.options import Read, segment
from raftreg_cli.call import Call, in_datacenter, reads, with_client
from raftreg_cli.output import columns

_STATES = ("any", "passing", "warning", "critical")
_WORST_FIRST = {"critical": 0, "warning": 1, "passing": 2}
_OUTPUT_LENGTH_MAX = 80


@click.command()
@click.option("--node", help="Only checks of this host.")
@click.option("--service", help="Only checks of this service's instances.")
@click.option(
    "--state",
    type=click.Choice(_STATES),
    default="any",
    show_default=True,
    help="Only checks in this state.",
)
@click.option(
    "--fail", is_flag=True, help="Exit with code 1 for a critical check, or a missing name."
)
@reads
@in_datacenter
@with_client
async def health(
    call: Call, node: str | None, service: str | None, state: str, fail: bool, read: Read
) -> int:
    """List health checks, the worst first."""
    if node and service:
        raise click.UsageError("--node and --service exclude each other")
    if "" in (node, service):
        click.echo("Warning: an empty name is ignored.", err=True)
    found = await call.get(_path(node, service, state), **read.params())
    is_missing = False
    if service and not found:
        is_missing = await call.warn_if_unregistered(service, **read.params())
    if node and not found:
        path = f"/v1/catalog/node/{segment(node)}"
        is_missing = await call.warn_if_missing(path, f"host {node!r}", **read.params())
    shown = [check for check in found if state in ("any", check["Status"])]
    shown.sort(key=lambda c: (_WORST_FIRST.get(c["Status"], 3), c["Node"], c["CheckID"]))
    headers = ("STATUS", "NODE", "SERVICE", "CHECK", "OUTPUT")
    call.show(shown, columns(headers, [_row(check) for check in shown]))
    return int(fail and (is_missing or any(check["Status"] == "critical" for check in shown)))


def _path(node: str | None, service: str | None, state: str) -> str:
    """Return the path of the narrowest read; the caller filters by the other conditions."""
    if node:
        return f"/v1/health/node/{segment(node)}"
    if service:
        return f"/v1/health/checks/{segment(service)}"
    return f"/v1/health/state/{state}"


def _row(check: dict[str, Any]) -> tuple[str, ...]:
    """Return the cells of a check, with its output or reason of maintenance on one short line."""
    reason = check["Notes"] if check.get("Type") == "maintenance" else ""
    output = " ".join((check["Output"] or reason).split())
    if len(output) > _OUTPUT_LENGTH_MAX:
        output = output[: _OUTPUT_LENGTH_MAX - 1] + "…"
    service = check["ServiceID"] or "-"
    return (check["Status"], check["Node"], service, check["Name"] or check["CheckID"], output)
