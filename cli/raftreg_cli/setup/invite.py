"""`raftreg invite`: creates, lists and revokes invitations."""

import sys
from typing import Any, Final

import click

from raftreg.client.options import segment
from raftreg.core.access import invitations
from raftreg.core.access.records import hash_secret
from raftreg.errors import NotFound
from raftreg.runtime.clock import SystemClock
from raftreg.schema.access.joining import (
    INVITATIONS_PATH,
    PREFIX,
    InvitationJson,
    InviteBody,
    parse_word,
)
from raftreg.wording import counted, duration_text
from raftreg_cli.call import Call, with_client
from raftreg_cli.durations import Duration
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import CreatingGroup
from raftreg_cli.output import Output, columns
from raftreg_cli.values import not_blank

_ADDRESS: Final = (
    "This invitation fails once all present servers are replaced. For an image, use --address "
    "with a name that outlasts them."
)
_FORGET: Final = "Set forget_after_s on short-lived hosts, or their tokens stay until `forget`."


def _ttl_s(ctx: click.Context, param: click.Parameter, text: str | None) -> float | None:
    if text is None:
        return None
    return 0.0 if text.lower() == "never" else Duration(above_zero=True).convert(text, param, ctx)


def _uses(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    number: int = 0 if text.lower() == "any" else click.IntRange(1)(text, param, ctx)
    return number


@click.command()
@click.option("--server", is_flag=True, help="Invite a server, which gets all secrets.")
@click.option("--user", type=not_blank, metavar="NAME", help="Invite a person, with these rights:")
@click.option(
    "--owner-of",
    type=not_blank,
    multiple=True,
    metavar="SERVICE",
    help="Its entries, intentions to it, rollouts, and the keys below app/SERVICE/. Repeatable.",
)
@click.option("--auditor", is_flag=True, help="Read configuration and history, but no key's value.")
@click.option(
    "--role",
    "roles",
    type=not_blank,
    multiple=True,
    metavar="ROLE",
    help="The rights of a role. Repeatable.",
)
@click.option("--read-only", is_flag=True, help="Read everything, also all keys.")
@click.option("--admin", is_flag=True, help="Do everything; the default without a terminal.")
@click.option(
    "--token-ttl",
    "token_ttl_s",
    callback=_ttl_s,
    default="never",
    metavar="DURATION|never",
    help="Time after the person's join at which their token ends.  [default: never]",
)
@click.option(
    "--uses",
    callback=_uses,
    metavar="N|any",
    help="Number of hosts that may use it.  [default: any; 1 with --server]",
)
@click.option(
    "--ttl",
    "ttl_s",
    callback=_ttl_s,
    metavar="DURATION|never",
    help="Time after which it expires.  [default: 24h; 1h with --server]",
)
@click.option(
    "--service",
    "services",
    multiple=True,
    metavar="NAME",
    help="Service that its hosts may register, or 'PREFIX*'. Repeatable.  [default: any]",
)
@click.option(
    "--no-keys", is_flag=True, help="Its hosts get no sessions, and no keys below app/SERVICE/."
)
@click.option("--may-replace", is_flag=True, help="A host may take the name of one that is down.")
@click.option(
    "--address",
    "addresses_in_word",
    multiple=True,
    metavar="HOST[:PORT]",
    help="Name or address at which hosts reach a server. Repeatable.  [default: all servers]",
)
@harmless
@with_client
async def create(
    call: Call, /, no_keys: bool, admin: bool, addresses_in_word: tuple[str, ...], **terms: Any
) -> None:
    """Print an invitation, with which `raftreg join` adds a host or a person to this cluster.

    The invitation is a secret, shown only once. `raftreg invite list` shows the invitations, and
    `raftreg invite revoke ID` revokes one.
    """
    body = InviteBody(keys=not no_keys, addresses=addresses_in_word, **terms)
    if admin and (body.names_rights or not body.user):
        raise click.UsageError("--admin needs --user, and no other right")
    if body.user and not (admin or body.names_rights) and sys.stdin.isatty():
        raise click.UsageError(
            f"name the rights of {body.user}: --owner-of SERVICE, --auditor, --role ROLE, "
            "--read-only or --admin"
        )
    response = await call.client.request("PUT", INVITATIONS_PATH, json=body)
    made: InvitationJson = response.json(InvitationJson)
    if call.output is Output.TABLE:
        kind = "server" if made.server else "host"
        hosts = counted(made.uses_max, kind) if made.uses_max else f"any number of {kind}s"
        end = _end(made.expires)
        text = f"Invitation {made.id} is for {_person(made) or hosts}, and expires {end}."
        if body.token_ttl_s:
            text += f" The token ends {duration_text(body.token_ttl_s)} after the join."
        if made.user and not body.names_rights:
            hint = "" if admin else " For less, revoke it, and use --owner-of, --auditor or --role."
            click.echo(f"{made.user} may do everything, and read all secrets.{hint}", err=True)
        step = (
            "On their machine, run `raftreg join`"
            if made.user
            else "On each, run `sudo raftreg join`"
        )
        if not (made.expires or made.user):
            advice = _FORGET if addresses_in_word else f"{_ADDRESS} {_FORGET}"
            click.echo(advice, err=True)
        click.echo(f"{text} {step} with this word:", err=True)
    call.show(made, made.invitation)


@click.group(cls=CreatingGroup)
def invite() -> None:
    """Print an invitation, with which `raftreg join` adds a host; list or revoke invitations."""


invite.add_command(create)


@invite.command("list")
@click.option(
    "--all", "with_ended", is_flag=True, help="Also list the invitations that are no longer valid."
)
@with_client
async def list_invitations(call: Call, with_ended: bool) -> None:
    """List the valid invitations, and those by which people have a token.

    A person is shown with the rights that their token has now, its end and its last use.
    """
    response = await call.client.request("GET", INVITATIONS_PATH)
    listed: list[InvitationJson] = response.json(list[InvitationJson])
    found = [
        each
        for each in listed
        if with_ended or each.status == "valid" or (each.user and each.used_by)
    ]
    rows = [
        (
            each.id,
            "datacenter" if each.datacenter else _person(each) or _role(each),
            "servers gone" if each.status == "valid" and each.servers == () else each.status,
            f"{each.uses} of {each.uses_max or 'any'}",
            _end(each.expires) if each.status == "valid" else "-",
            " ".join(each.services) or ("-" if each.datacenter or each.user else "any"),
            "yes" if each.may_replace else "no",
            " ".join(each.used_by) or "-",
            _token(each),
        )
        for each in found
    ]
    headers = ("ID", "FOR", "STATUS", "USES", "EXPIRES", "SERVICES", "MAY REPLACE", "USED BY")
    call.show(found, columns((*headers, "TOKEN"), rows, "There are no invitations."))


@invite.command()
@click.argument("invitation_id", metavar="[ID]", required=False)
@click.option("--user", type=not_blank, metavar="NAME", help="All invitations of this person.")
@harmless
@with_client
async def revoke(call: Call, invitation_id: str | None, user: str | None) -> None:
    """Revoke an invitation, given by its ID or its full text, or those of a person.

    Hosts and datacenters that have used it stay. A person loses the token.
    """
    if (invitation_id is None) == (user is None):
        raise click.UsageError("give either ID or --user")
    if invitation_id is None:
        listed = (await call.client.request("GET", INVITATIONS_PATH)).json(list[InvitationJson])
        if not (ids := [each.id for each in listed if each.user == user]):
            raise NotFound(f"{user!r} has no invitation: see `raftreg invite list`")
    elif invitation_id.lower().startswith(PREFIX):  # its secret must not be in a URL
        ids = [invitations.invitation_id(hash_secret(parse_word(invitation_id).secret.hex()))]
    else:
        ids = [invitation_id]
    for each in ids:
        await call.client.request("DELETE", f"{INVITATIONS_PATH}/{segment(each)}")
    shape = {"user": user, "ids": ids} if user else {"id": ids[0]}
    call.show(shape | {"revoked": True}, "\n".join(f"Revoked invitation {each}." for each in ids))


def _person(invitation: InvitationJson) -> str:
    rights = ", ".join(invitation.rights)
    return f"{invitation.user} ({rights})" if rights else invitation.user


def _token(invitation: InvitationJson) -> str:
    """Return the end and the last use of a person's token; "-" if there is no such token."""
    if not (invitation.user and invitation.used_by):
        return "-"
    end = f"ends {_end(invitation.token_expires)}"
    if invitation.unused_s is None:
        return end
    days = invitation.unused_s // 86_400
    return f"{end}, used {f'{days}d ago' if days else 'within a day'}"


def _role(invitation: InvitationJson) -> str:
    return "server" if invitation.server else "agent"


def _end(expires: float) -> str:
    left_s = round(expires - SystemClock().wall(), -1)
    return f"in {duration_text(max(left_s, 1))}" if expires else "never"
