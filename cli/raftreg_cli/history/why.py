"""`raftreg why`: the reasons for which instances are not in discovery."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

import click
import msgspec

from raftreg.client.access.remedies import with_sudo
from raftreg.client.history.records import Actor, InstanceState, Why
from raftreg.client.options import Consistency, Read
from raftreg.errors import NotFound, RaftregError
from raftreg.wording import counted
from raftreg_cli.call import Call, in_datacenter, reads, with_client
from raftreg_cli.commands.lookup import unknown_service
from raftreg_cli.history import reading
from raftreg_cli.history.gateways import Gateways, gateways_of
from raftreg_cli.history.hops import Probes, Problems, probes_of
from raftreg_cli.history.service_problems import doubt_of, problem_lines, service_problems
from raftreg_cli.output import columns, plain_lines, printable
from raftreg_cli.status.host import host_report
from raftreg_cli.status.listing import cluster_problems

_MEANINGS: Final = {
    "warning": "warning: in DNS and the mesh, but `raftreg lookup` shows it only with --all.",
    "no-mesh": "no-mesh: in lookups and DNS, but the mesh sends it no calls.",
}


@click.command()
@click.argument("service")
@click.option("--no-probe", is_flag=True, help="Do not connect to the instances.")
@click.option("--request", "path", metavar="PATH", help="Also send GET PATH to each program.")
@reads
@in_datacenter
@with_client
@reading.reads_history
async def why(call: Call, service: str, no_probe: bool, path: str | None, read: Read) -> None:
    """Explain why instances of SERVICE are not in discovery, since when, and by whom.

    It also follows the way of a call, and names the first hop that fails: a caller's sidecar, the
    route, the instance's port, TLS, the program's port. For that, it connects from this host to up
    to 20 instances, and sends no request without --request.

    Also shows the problems of the service and of its hosts, instances and addresses that were
    removed in the last day, and this host's refused registrations. It names the sites of an
    edge or of a service behind it, and URL, check and callers of an outside service. Exit code 4
    for an unknown service, and 1 if the history has a gap; problems and probes do not change it.
    With --datacenter, only instances are shown, without actors.
    """
    _check_usage(service, path, can_probe=not no_probe and not call.client.datacenter)
    found = await reading.from_any_server(call.client.history.why, service, read=read)
    refusals, listed, doubt = [], None, "The problems of another datacenter are not shown."
    gateways, probes = Gateways(), None
    if not call.client.datacenter:
        try:
            gateways = await gateways_of(call, service)
        except RaftregError as error:
            reading.note(f"Edges and outside services are not shown: {error.message}")
        related = {name for each in gateways.sites for name in (each.edge, each.service)}
        rows = ((each.node, each.id) for each in found.instances if each.state != "removed")
        refusals = await _refusals(call)
        whole = await cluster_problems(call.client)
        listed = await service_problems(call.client, whole, service, rows, related)
        doubt = doubt_of(listed)
        if found.instances and not no_probe:
            known = [each for it in (listed, whole) if it for each in it.problems]
            probes = await _probes(call, service, list(dict.fromkeys(known)), gateways, path or "")
    problems = [each for each in (listed.problems if listed else ()) if str(each) not in refusals]
    refused, told = _shown(call, refusals), _shown(call, problem_lines(problems))
    told = [*map(printable, gateways.lines()), *told]
    told += map(printable, probes.lines() if probes else ())
    if found.instances:
        more = {"Refused": refused, "Problems": problems, "ProblemsComplete": not doubt}
        more |= gateways.json() | {"Probes": msgspec.to_builtins(probes)}
        call.show(msgspec.to_builtins(found) | more, "\n".join((*_lines(found), *told, *refused)))
    if doubt:
        reading.note(doubt)
    if found.problem:
        reading.note(f"Times, actors and removals are missing: {reading.localized(found.problem)}")
    reading.report_gaps(found.gaps)
    if not found.instances:
        unknown = await unknown_service(call, service, Read(consistency=Consistency.STALE))
        raise NotFound("\n".join((unknown, *told, *refused)))


def _check_usage(service: str, path: str | None, *, can_probe: bool) -> None:
    if not service:
        raise click.UsageError("SERVICE is empty")
    if path is not None and not re.fullmatch("/[!-~]*", path):
        raise click.UsageError("--request needs a path such as /health, in ASCII without spaces")
    if path and not can_probe:
        raise click.UsageError("--request excludes --no-probe and --datacenter")


async def _probes(
    call: Call, service: str, problems: Problems, gateways: Gateways, path: str
) -> Probes | None:
    try:
        return await probes_of(call, service, problems, gateways.linked, path)
    except RaftregError as error:
        reading.note(f"The way of a call is not tried: {error.message}")
        return None


async def _refusals(call: Call) -> list[str]:
    """Return all refused registrations of the agent: their texts name ids, not services."""
    report = await host_report(call.client)
    if report is None:
        return []
    refused = (each for each in report.problems if each.code == "registration_refused")
    return [f"On {report.node}: {each}" for each in refused]


def _shown(call: Call, lines: Iterable[str]) -> list[str]:
    return [printable(with_sudo(line, call.file)) for line in lines]


def _lines(found: Why) -> Iterator[str]:
    states = [each.state for each in found.instances if each.state != "removed"]
    count = len(states) - states.count("out")
    verb = "is" if 1 in (count, len(states)) else "are"
    share = f"{count} of {counted(len(states), 'instance')} {verb} in discovery."
    yield share if states else "No instance is registered."
    rows = [(f"{each.id} on {each.node}", *row) for each in found.instances for row in _rows(each)]
    yield from filter(None, plain_lines(columns(("", "", ""), rows)))
    if found.more_removed:
        yield "More instances were removed: see `raftreg history --service SERVICE`."
    yield from (meaning for state, meaning in _MEANINGS.items() if state in states)
    if any(each.replaced for each in found.instances):
        yield "replaced: its id was registered again. Programs that run together need distinct ids."


def _rows(instance: InstanceState) -> Iterator[tuple[str, str]]:
    word = "at" if instance.state == "removed" else "since"
    for reason in instance.reasons:
        when = f" {word} {reading.shown(reason.time)}" if reason.time else ""
        yield instance.state + when, " ".join(reason.text.split()) + _by(reason.by)
    for each in instance.replaced:
        yield f"replaced at {reading.shown(each.time)}", f"address {each.address}{_by(each.by)}"


def _by(actor: Actor | None) -> str:
    return f", by {actor.text}" if actor and actor.text else ""
