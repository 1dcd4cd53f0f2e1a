"""`raftreg bridge share-keys` and `raftreg bridge switch`: migrate keys and locks."""

import click

from raftreg.errors import Conflict
from raftreg.wording import counted
from raftreg_cli.harms import harmless
from raftreg_cli.migration.command import Sides, with_both
from raftreg_cli.migration.plan import Side
from raftreg_cli.migration.report import Report
from raftreg_cli.migration.switch import Switch
from raftreg_cli.output import printable


@click.command("share-keys")
@with_both
@harmless
async def share_keys(sides: Sides, /) -> None:
    """Let programs use Consul's keys, sessions and locks through raftreg.

    Run this before you migrate the first host with such programs. raftreg must have no keys of its
    own yet. All its servers need the setting `addresses` in the table [consul].
    """
    await sides.checked("write")
    await _switch(sides).share()
    sides.call.show(
        {"shared": True}, "All hosts share Consul's keys, sessions and locks from now on."
    )


@click.command()
@click.argument("prefix", required=False)
@click.option(
    "--locks", is_flag=True, help="Switch all remaining keys, and the sessions and locks."
)
@click.option(
    "--to",
    "owner",
    type=click.Choice([side.value for side in Side]),
    default=Side.RAFTREG.value,
    show_default=True,
    help="Registry that becomes the owner.",
)
@with_both
@harmless
async def switch(sides: Sides, /, prefix: str | None, locks: bool, owner: str) -> None:
    """Make raftreg the owner of all keys with PREFIX.

    \b
    raftreg bridge switch config/
    raftreg bridge switch --locks      # last, when all hosts are migrated

    Afterwards programs that connect to Consul can read these keys, but no longer write them. Nobody
    may hold a lock during `--locks`: stop the programs that do, switch, and start them again.
    """  # noqa: D301  # click reads the \b
    if locks is (prefix is not None) or prefix == "":
        raise click.UsageError("Give either PREFIX or --locks.")
    registries = await sides.checked("write")
    if not await sides.running():
        raise Conflict("no bridge runs: start `raftreg bridge run` first")
    side, hint = Side(owner), ""
    if side is Side.CONSUL:
        number = await _switch(sides).to_consul(prefix or "")
    else:
        if locks:
            hint = _check_hosts(sides.report(registries, ()))
        number = await _switch(sides).to_raftreg(prefix or "", with_locks=locks)
    what = printable(prefix) if prefix else "all keys, sessions and locks"
    verb = "belongs" if number == 1 else "belong"
    sides.call.show(
        {"prefix": prefix or "", "owner": owner, "keys": number},
        f"{what}: {counted(number, 'key')} {verb} to {side.title} now.{hint}",
    )


def _check_hosts(found: Report) -> str:
    """Check that all hosts have moved, except those of Consul's servers; return a hint about these.

    Raises:
        Conflict: A host has not moved.
    """
    if names := found.not_moved:
        raise Conflict(
            f"{', '.join(names[:10])}{', …' if len(names) > 10 else ''}: not moved yet. "
            "Programs there would take the same locks in Consul"
        )
    servers = ", ".join(found.servers)
    return f" Programs on {servers} must not take locks before `raftreg bridge finish`."


def _switch(sides: Sides) -> Switch:
    return Switch(sides.name, sides.client(Side.RAFTREG), sides.client(Side.CONSUL))
