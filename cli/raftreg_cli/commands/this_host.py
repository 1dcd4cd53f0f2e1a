"""`raftreg maint` and `raftreg reload`: commands that change the agent or server of one host."""

from collections.abc import Mapping
from typing import Any, Final

import click
from click.core import ParameterSource

from raftreg.errors import ConfigurationError, InvalidRequest, NotFound
from raftreg.model import NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX
from raftreg_cli.call import Call, with_client
from raftreg_cli.harms import harmless
from raftreg_cli.output import columns, printable
from raftreg_cli.status.host import host_report

#: Codes of the problems that a reload can leave although it succeeds.
_LEFT_BY_RELOAD: Final = frozenset({"restart_needed", "token_file_unusable"})
#: Start of the notes of a maintenance check without a reason, as in Consul.
_NO_REASON: Final = "Maintenance mode is enabled for this "


@click.command()
@click.option("--enable", is_flag=True, help="Start maintenance.")
@click.option("--disable", is_flag=True, help="End maintenance.")
@click.option("--service", metavar="ID", default="", help="One instance, not the whole host.")
@click.option("--reason", default="", help="With --enable: the text that `health` shows.")
@harmless
@with_client
async def maint(call: Call, enable: bool, disable: bool, service: str, reason: str) -> None:
    """Start or end maintenance, which takes this host or one of its instances out of discovery.

    Maintenance lasts until --disable, also across restarts. Without options, the command lists
    what is in maintenance on this host.

    \b
    raftreg maint --enable --reason 'new kernel'
    raftreg maint --disable --service web-1
    """  # noqa: D301  # \b is click's mark for a paragraph that is not wrapped
    if enable and disable:
        raise click.UsageError("--enable and --disable exclude each other")
    if reason and not enable:
        raise click.UsageError("--reason needs --enable")
    is_given = click.get_current_context().get_parameter_source("service")
    if not service and is_given is ParameterSource.COMMANDLINE:
        raise click.UsageError("--service is empty; for the whole host, leave it out")
    if service and not (enable or disable):
        raise click.UsageError("--service needs --enable or --disable")
    _require_one_address(call)
    before = await _in_maintenance(call)
    if not (enable or disable):
        shapes = [{"service_id": id_ or None, "reason": why} for id_, why in before.items()]
        rows = [(id_ or "(whole host)", why or "-") for id_, why in before.items()]
        empty = "Nothing is in maintenance on this host."
        call.show(shapes, columns(("INSTANCE", "REASON"), rows, empty))
        return
    await _set_maintenance(call, service, enable, reason)
    report = await host_report(call.client)
    node = report.node if report else call.addresses[0]
    shape = {"node": node, "service_id": service or None, "maintenance": enable}
    call.show(shape, _maintenance_text(node, service, before, enable=enable))


async def _in_maintenance(call: Call) -> dict[str, str]:
    """Return the reasons of maintenance by the id of the instance; "" is the host itself."""
    found = await call.client.agent.checks(filter_='"_maintenance" in CheckID')
    return {
        check.service_id: "" if check.notes.startswith(_NO_REASON) else check.notes
        for check_id, check in sorted(found.items())
        if check_id in (NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX + check.service_id)
    }


async def _set_maintenance(call: Call, service_id: str, enable: bool, reason: str) -> None:
    """Start or end maintenance of an instance, or of the host if the id is empty.

    Raises:
        NotFound: The host has no such instance. The text lists the ids that may be meant.
    """
    agent = call.client.agent
    if not service_id:
        await agent.maintenance(enable, reason=reason)
        return
    try:
        await agent.service_maintenance(service_id, enable, reason=reason)
    except NotFound:
        meant = sorted(
            id_ for id_, row in (await agent.services()).items() if row.name == service_id
        )
        advice = (
            f"--service takes the ID of an instance: {', '.join(meant)}"
            if meant
            else "run the command on the host of the instance, which `raftreg services show` names"
        )
        raise NotFound(f"this host has no instance with the ID {service_id!r}; {advice}") from None


def _maintenance_text(
    node: str, service_id: str, before: Mapping[str, str], *, enable: bool
) -> str:
    """Describe a change of maintenance, and what other maintenance still keeps out of discovery."""
    subject = f"{service_id} on {node}" if service_id else node
    if enable and service_id in before:
        return f"{subject} is already in maintenance, and keeps its first reason."
    if enable:
        left_out = "it" if service_id else "its instances"
        return f"{subject} is in maintenance: discovery leaves {left_out} out."
    lines = [f"{subject} is {'no longer' if service_id in before else 'not'} in maintenance."]
    if service_id and "" in before:
        lines.append("The whole host is still in maintenance: `raftreg maint --disable` ends that.")
    elif not service_id and (others := [printable(id_) for id_ in before if id_]):
        lines.append(f"Still in maintenance, until --disable --service ID: {', '.join(others)}.")
    return "\n".join(lines)


@click.command()
@harmless
@with_client
async def reload(call: Call) -> int:
    """Reload the settings, definitions and certificates of this host's agent or server.

    The command names the services and checks that have changed, and the settings that need a
    restart. If a file is invalid, its previous definitions stay in force.
    """
    _require_one_address(call)
    before = await _definitions(call)
    try:
        await call.client.agent.reload()
    except InvalidRequest as error:
        raise ConfigurationError(
            f"{error.message}\nWhat the file defined before stays in force. Correct it and reload "
            "again: the next start would fail with it."
        ) from None
    after = await _definitions(call)
    changes = {
        "added": sorted(after.keys() - before.keys()),
        "changed": sorted(name for name in after if before.get(name, after[name]) != after[name]),
        "removed": sorted(before.keys() - after.keys()),
    }
    report = await host_report(call.client)
    node = report.node if report else call.addresses[0]
    left = [each for each in report.problems if each.code in _LEFT_BY_RELOAD] if report else []
    lines = [
        f"{node} has read its settings, definitions, tokens and certificates again.",
        *(f"{how.title()}: {', '.join(names)}." for how, names in changes.items() if names),
        *map(str, left),
    ]
    shape = {"node": node, **changes, "problems": [str(each) for each in left]}
    call.show(shape, "\n".join(map(printable, lines)))
    return int(any(not each.warning for each in left))


async def _definitions(call: Call) -> dict[str, Any]:
    """Return the services and checks of the host that the token may read, without their health."""
    services = await call.get("/v1/agent/services")
    checks = await call.get("/v1/agent/checks")
    return {f"service {id_}": row for id_, row in services.items()} | {
        f"check {id_}": row | {"Status": "", "Output": ""} for id_, row in checks.items()
    }


def _require_one_address(call: Call) -> None:
    """Refuse a list of addresses: after a failure the command would change another host."""
    if len(call.addresses) > 1:
        raise click.UsageError("this command is for one host: give --http-addr one address")
