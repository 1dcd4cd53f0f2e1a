"""`raftreg datacenter`: joins this cluster with others, and sets what they may do here."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

import click
import msgspec

from raftreg.client.options import segment
from raftreg.errors import ConfigurationError
from raftreg.model import SERF_HEALTH, SERVER_SERVICE, Status
from raftreg.schema.access.joining import InvitationJson, ServicePattern, parse_word, read_word
from raftreg.schema.datacenters import (
    DATACENTER_PATH,
    DATACENTERS_PATH,
    INVITE_PATH,
    JOIN_PATH,
    RESUME_PATH,
    DatacenterGrantsBody,
    DatacenterInviteBody,
    DatacenterJoinBody,
    DatacenterJoinedJson,
    DatacenterJson,
    DatacentersJson,
)
from raftreg.server.datacenters.outages import outage, remedy
from raftreg.wording import listed
from raftreg_cli.call import Call, with_client
from raftreg_cli.datacenters import text
from raftreg_cli.harms import confirm, harmless, harms
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import Output, printable
from raftreg_cli.values import not_blank

#: Time that a server may need for the handshake with the other datacenter.
_JOIN_S: Final = 20.0
#: The other side follows a new cluster when it has missed the former one for 10 s.
_RESUME_S: Final = 15.0


def _service(text: str) -> str:
    try:
        msgspec.convert(text, ServicePattern)
    except msgspec.ValidationError:
        raise click.BadParameter(
            f"{text!r} is no name of a service, and no 'PREFIX*'. Repeat the option for each one"
        ) from None
    return text


def _grants[F: Callable[..., Any]](command: F) -> F:
    """Add the options for the fields of `DatacenterGrantsBody`."""
    command = click.option(
        "--policy",
        "policies",
        multiple=True,
        metavar="NAME",
        help="Policy that says what the other datacenter may do here beyond lookups. Repeatable.",
    )(command)
    return click.option(
        "--service",
        "services",
        type=_service,
        multiple=True,
        metavar="NAME",
        help="Service here that the other datacenter's sidecars may call, or 'PREFIX*'. "
        "Repeatable.",
    )(command)


def _terms[F: Callable[..., Any]](command: F) -> F:
    """Add the options for the fields of `DatacenterInviteBody`."""
    options = (
        click.option(
            "--as",
            "name",
            default="",
            metavar="NAME",
            help="Name by which others know this datacenter.  [default: its present name]",
        ),
        _grants,
        click.option(
            "--address",
            "reached_at",
            multiple=True,
            metavar="HOST[:PORT]",
            help="Address at which the other datacenter reaches a server here, such as that of a "
            "load balancer. Repeatable.  [default: all servers]",
        ),
        click.option(
            "--replace",
            is_flag=True,
            help="Replace a joined datacenter that has the same name. It keeps its services and "
            "policies, unless new ones are given.",
        ),
        click.option(
            "--insecure", is_flag=True, help="Accept clusters without HTTPS or access control."
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


@click.group(cls=LazyGroup)
def datacenter() -> None:
    """Join this cluster with other datacenters, and set what they may do here."""


def _fields(options: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of `DatacenterInviteBody` for the options that were given."""
    options["addresses"] = options.pop("reached_at")
    return {name: value for name, value in options.items() if value}


@datacenter.command()
@_terms
@click.option(
    "--replaces",
    type=not_blank,
    metavar="NAME",
    help="As --replace, but only for this datacenter.  [default: the only one that is joined]",
)
@harmless
@with_client
async def invite(call: Call, /, **terms: Any) -> None:
    """Print an invitation, with which another cluster runs `raftreg datacenter join`.

    That datacenter can then look up all services here; --service and --policy grant more. The
    invitation is a secret for one use. `raftreg invite revoke ID` revokes it.
    """
    body = DatacenterInviteBody(**_fields(terms))
    response = await call.client.request("PUT", INVITE_PATH, json=body)
    made: InvitationJson = response.json(InvitationJson)
    if call.output is Output.TABLE:
        if made.datacenter == "dc1":
            click.echo(
                "This datacenter has the default name dc1. If the other one has that setting too, "
                "invite again with --as NAME, such as --as east.",
                err=True,
            )
        if made.replaces:
            kept = "which keeps the grants that were not given here"
            click.echo(printable(f"Its holder may replace {made.replaces}, {kept}."), err=True)
        if body.services:
            click.echo(
                "Every service of the other datacenter may call the granted services, unless an "
                "intention denies it. See `raftreg intention create --help`.",
                err=True,
            )
        step = (
            "raftreg datacenter join --insecure"
            if body.insecure
            else "sudo raftreg datacenter join"
        )
        # Only the word goes to stdout, for `$(…)`. A terminal shows one line to copy.
        line = f"In the other datacenter, within 1 h:   {step} "
        is_shown = sys.stdout.isatty()
        click.echo(line if is_shown else f"{line}INVITATION", err=True, nl=not is_shown)
    call.show(made, made.invitation)


@datacenter.command()
@click.argument("invitation")
@_terms
@harmless
@with_client
async def join(call: Call, /, invitation: str, **terms: Any) -> None:
    """Join this cluster with the datacenter that has printed INVITATION.

    With `-` the invitation is read from stdin, which keeps it out of the process list. The servers
    of both sides must reach each other (exit code 8 otherwise). No file changes, and nothing
    restarts. A second run resumes an interrupted join.
    """
    word = read_word(sys.stdin.buffer, "stdin") if invitation == "-" else parse_word(invitation)
    if not word.datacenter:
        raise ConfigurationError(
            f"this invitation is for a {'person' if word.user else 'host'}: use it with `raftreg "
            "join`. `raftreg datacenter invite` prints one for a datacenter"
        )
    body = DatacenterJoinBody(invitation=word.text(), **_fields(terms))
    response = await call.client.request("PUT", JOIN_PATH, json=body, wait_s=_JOIN_S)
    joined: DatacenterJoinedJson = response.json(DatacenterJoinedJson)
    own, other = joined.name, joined.other
    lines = (
        f"{own} and {other} are joined. Each can look up all services of the other.",
        f"Sidecars of {own} may call in {other}: {_names(joined.services_there)}. "
        f"Sidecars of {other} may call here: {_names(joined.services_here)}.",
    )
    call.show(joined, "\n".join(map(printable, lines)))


@datacenter.command("list")
@with_client
async def list_(call: Call) -> None:
    """List the other datacenters, the nearest first, as one server here sees them.

    AGE is the age of that server's copy of their catalog. A datacenter is down when that is 10 s.
    """
    _show_list(call, (await call.client.request("GET", DATACENTERS_PATH)).json(DatacentersJson))


@datacenter.command()
@harms("makes other datacenters stop calling hosts that have not returned")
@with_client
async def resume(call: Call) -> None:
    """Make this recovered cluster its datacenter again. Never run it in a drill.

    After a recovery a cluster neither calls nor answers other datacenters. With this command they
    follow it, unless the former servers still answer them. It waits up to 15 s, and lists them.
    """
    critical = await call.client.health.state(Status.CRITICAL)
    servers = {each.node.name for each in await call.client.catalog.service(SERVER_SERVICE)}
    if away := sorted({each.node for each in critical if each.check_id == SERF_HEALTH} - servers):
        confirm(
            f"{listed(away)} did not return. Other datacenters would stop calling the instances "
            "there. At a new address, agents need a new `join`."
        )
    found: DatacentersJson = (await call.client.request("PUT", RESUME_PATH)).json(DatacentersJson)
    until_s = call.client.clock.monotonic() + _RESUME_S
    while any(each.state == "down" for each in found.datacenters):
        if call.client.clock.monotonic() >= until_s:
            break
        await asyncio.sleep(0.5)
        found = (await call.client.request("GET", DATACENTERS_PATH)).json(DatacentersJson)
    _show_list(call, found)


def _show_list(call: Call, found: DatacentersJson) -> None:
    call.show(found, text.table(found.datacenters))
    for other in found.datacenters:
        if call.output is Output.TABLE and other.state == "down" and other.reason:
            click.echo(printable(f"Warning: {outage(other)}. {remedy(other)}"), err=True)


@datacenter.command()
@click.argument("name")
@_grants
@click.option("--no-services", is_flag=True, help="Its sidecars may call no service here.")
@click.option("--no-policies", is_flag=True, help="It may do nothing here beyond lookups.")
@harmless
@with_client
async def update(
    call: Call,
    name: str,
    services: tuple[str, ...],
    policies: tuple[str, ...],
    no_services: bool,
    no_policies: bool,
) -> None:
    """Change what the datacenter NAME may do here.

    --service replaces the whole list of services, and --policy that of policies. A list that is
    not mentioned stays.
    """
    if services and no_services:
        raise click.UsageError("--service and --no-services exclude each other")
    if policies and no_policies:
        raise click.UsageError("--policy and --no-policies exclude each other")
    body = DatacenterGrantsBody(
        services=() if no_services else services or None,
        policies=() if no_policies else policies or None,
    )
    if body == DatacenterGrantsBody():
        raise click.UsageError("give --service, --policy, --no-services or --no-policies")
    response = await call.client.request("PUT", f"{DATACENTER_PATH}/{segment(name)}", json=body)
    other: DatacenterJson = response.json(DatacenterJson)
    line = f"Sidecars of {other.name} may call here: {_names(other.services)}."
    call.show(other, printable(f"{line} Its policies: {', '.join(other.policies) or 'none'}."))


@datacenter.command()
@click.argument("name")
@harms("ends all lookups and calls between the two datacenters")
@with_client
async def remove(call: Call, name: str) -> None:
    """Remove the datacenter NAME, which need not be reachable.

    Lookups and calls end in both directions. The other side lists this datacenter as down until
    the command is run there too.
    """
    confirm(f"All lookups and calls between this datacenter and {name} would end.")
    await call.client.request("DELETE", f"{DATACENTER_PATH}/{segment(name)}")
    line = f"Removed {name}. If it still runs, use `raftreg datacenter remove` there too."
    call.show({"datacenter": name, "removed": True}, line)


def _names(services: Sequence[str]) -> str:
    return ", ".join(services) or "nothing"
