"""`raftreg acl denials` and `enforce`: from counting missing permissions to refusing requests."""

from datetime import UTC, datetime
from typing import Any

import click

from raftreg.client.options import flag
from raftreg.core.access.records import ANONYMOUS_ID
from raftreg.core.access.rights import Level, Resource
from raftreg.core.access.suggestions import Wanted, rules_for
from raftreg.durations import parse_duration
from raftreg.errors import NotFound
from raftreg.wording import counted, duration_text
from raftreg_cli.access.rows import Row
from raftreg_cli.call import Call, with_client
from raftreg_cli.harms import confirm, harmless, harms
from raftreg_cli.output import columns

_HEADERS = ("TOKEN", "FROM", "NEEDS", "ON", "TIMES", "LAST", "NODE")
_PATH = "/v1/acl/denials"
_NONE = "No request lacked a permission."
_ID_SHOWN_CHARS = 8


@click.command()
@click.option(
    "--rules",
    "accessor",
    metavar="ID",
    help="Print rules that would allow the requests of this token: an AccessorID, its first "
    "characters, or `anonymous`.",
)
@click.option("--since", metavar="DURATION", help="Only denials within this time, such as 1h.")
@click.option(
    "--clear",
    is_flag=True,
    help="Clear the list. Denials that recur are listed again.",
)
@harmless
@with_client
async def denials(call: Call, accessor: str | None, since: str | None, clear: bool) -> None:
    """List the requests that lacked a permission, the newest first.

    In audit mode these requests were allowed, and the list also has the permissions that agents
    would need at their next start. Once the list is empty, `raftreg acl enforce` breaks nothing. A
    name with `*` in column ON is a prefix.
    """
    if clear:
        await call.client.request("DELETE", _PATH)
    found: list[Row] = await call.get(_PATH)
    if since is not None:
        oldest_s = parse_duration(since)
        found = [row for row in found if row.get("Lasting") or _age_s(row) <= oldest_s]
    if accessor is not None:
        found = _of_token(found, accessor)
        rules = rules_for(map(_wanted, found))
        call.show({"Rules": rules}, rules)
        return
    rows = [
        (
            _token(row),
            "-" if row["TokenFrom"] == "none" else row["TokenFrom"],
            f"{row['Resource']}:{row['Access']}",
            f"{row['Name']}{'*' if row['Below'] else ''}" or "-",
            "-" if row.get("Lasting") else row["Times"],
            "next start" if row.get("Lasting") else f"{duration_text(_age_s(row))} ago",
            row["Node"],
        )
        for row in found
    ]
    call.show(found, columns(_HEADERS, rows, _NONE))


@click.command()
@click.option("--off", is_flag=True, help="Return to audit mode, which denies nothing.")
@click.option("--force", is_flag=True, help="Enforce although agents would lose registrations.")
@harms("refuses requests that were made in the last day")
@with_client
async def enforce(call: Call, off: bool, force: bool) -> None:
    """Deny requests without permission, on all servers and agents at once.

    This fails while an agent lacks a permission for its host or for one of its services.
    """
    if not off and (found := [row for row in await call.get(_PATH) if not row.get("Lasting")]):
        confirm(
            f"In the last day {counted(len(found), 'kind')} of requests lacked a permission, and "
            "would be refused from now on. `raftreg acl denials` lists them."
        )
    mode = "audit" if off else "enforce"
    await call.client.request(
        "PUT", "/v1/acl/mode", params={"force": flag(force)}, json={"Mode": mode}
    )
    opened = "No request is refused from now on: whoever reaches the API can change everything."
    call.show(
        {"Mode": mode}, opened if off else "Requests without permission are refused from now on."
    )


def _of_token(rows: list[Row], given: str) -> list[Row]:
    """Return the denials of a token.

    Raises:
        NotFound: There are none.
    """
    wanted = ANONYMOUS_ID if given == "anonymous" else given.lower()
    found = [row for row in rows if row["AccessorID"].startswith(wanted)]
    if not found:
        raise NotFound(f"no request with the token {given!r} lacked a permission")
    return found


def _wanted(row: Row) -> Wanted:
    level = Level[row["Access"].upper()]
    return Wanted(Resource(row["Resource"]), row["Name"], row["Below"], level)


def _token(row: dict[str, Any]) -> str:
    if row["AccessorID"] == ANONYMOUS_ID:
        return "anonymous"
    return f"{row['AccessorID'][:_ID_SHOWN_CHARS]} {row['Description']}".strip()


def _age_s(row: Row) -> int:
    """Return the seconds since the last request."""
    age = datetime.now(UTC) - datetime.fromisoformat(row["Last"])
    return max(round(age.total_seconds()), 0)
