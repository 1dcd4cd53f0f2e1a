"""Tokens, policies and roles on the command line: how they are found, linked and shown."""

import re
import sys
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from difflib import get_close_matches
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

import click

from raftreg.client.options import segment
from raftreg.config.text_files import read_all, read_text, text_in
from raftreg.core.access.rules import RULES_BYTES_MAX, parse_rules
from raftreg.errors import Forbidden, InvalidRequest, NotFound, RaftregError
from raftreg.wording import counted, with_and
from raftreg_cli.call import Call
from raftreg_cli.output import printable

Row = dict[str, Any]
_ID: Final = re.compile(r"[0-9a-f-]{4,36}\Z")
#: More than the longest rules need in any encoding, so rules that were cut off are refused.
_RULES_FILE_BYTES_MAX: Final = 16 * RULES_BYTES_MAX
_FILE_NAME: Final = re.compile(r'[^={"\n]+')
#: Fields of links and identities in Consul's JSON, with their names for people.
GRANTS: Final = MappingProxyType(
    {
        "Policies": "Policies",
        "Roles": "Roles",
        "ServiceIdentities": "Service identities",
        "NodeIdentities": "Node identities",
        "TemplatedPolicies": "Templated policies",
    }
)
#: Time of rows that nobody has created.
_NEVER: Final = "1970-"


async def fetched(call: Call, kind: str, given: str) -> Row:
    """Read the row with a name, id or start of an id. See `find_each` for kinds and errors.

    The list of all rows is read only if no row has exactly this name or id.
    """
    path = f"/v1/acl/{kind.replace(' ', '-')}"
    exact = [f"name/{segment(given)}"] if given and kind in {"policy", "role"} else []
    for each in exact + [given] * is_id(given):
        with suppress(NotFound, Forbidden, InvalidRequest):  # the list tells what is wrong
            return dict(await call.get(f"{path}/{each}"))
    rows = await call.get("/v1/acl/policies" if kind == "policy" else f"{path}s")
    [row] = find_each(rows, [given], kind)
    return dict(await call.get(f"{path}/{_id_of(row)}"))  # lists leave out some fields


def is_id(given: str) -> bool:
    """Return whether a text is a whole id."""
    return len(given) == 36 and bool(_ID.match(given))


def find_each(rows: Sequence[Row], wanted: Iterable[str], kind: str) -> Iterator[Row]:
    """Yield the row with each name, id or start of an id.

    Args:
        rows: All rows.
        wanted: The names or ids.
        kind: "token", "policy", "role" or "binding rule".

    Raises:
        NotFound: There is none; the text suggests a similar name.
        InvalidRequest: Several ids begin so.
    """
    names = {str(row["Name"]).lower(): row for row in rows if "Name" in row}
    ids = {_id_of(row): row for row in rows}
    ordered = sorted(ids)
    for given in wanted:
        text = given.lower()
        start, end = bisect_left(ordered, text), bisect_left(ordered, f"{text}~")
        count = end - start if _ID.match(text) else 0
        if exact := names.get(text) or ids.get(text):
            yield exact
        elif count == 1:
            yield ids[ordered[start]]
        elif count:
            raise InvalidRequest(f"the ids of {count} {kind}s begin with {given}: write more of it")
        else:
            near = get_close_matches(text, names, n=1)
            hint = f"; did you mean {names[near[0]]['Name']!r}?" if near else ""
            raise NotFound(f"{kind} {given!r} not found{hint}")


def _id_of(row: Row) -> str:
    return str(row.get("AccessorID") or row["ID"])


def links(given: Iterable[str]) -> list[Row]:
    """Return links to policies or roles that are named by id or name."""
    return [{"ID": each} if is_id(each) else {"Name": each} for each in given]


def service_identities(given: Iterable[str]) -> list[Row]:
    """Return identities from NAME or NAME:DATACENTER,DATACENTER."""
    found = []
    for each in given:
        name, colon, datacenters = each.partition(":")
        if colon and not all(map(str.strip, datacenters.split(","))):
            raise click.UsageError(f"--service-identity {each!r} has an empty datacenter")
        more = {"Datacenters": datacenters.split(",")} if colon else {}
        found.append({"ServiceName": name, **more})
    return found


def node_identities(given: Iterable[str], datacenter: str) -> list[Row]:
    """Return identities from NAME or NAME:DATACENTER; `datacenter` is the default."""
    pairs = (each.partition(":") for each in given)
    return [{"NodeName": name, "Datacenter": other or datacenter} for name, _, other in pairs]


def templated_policies(given: Iterable[str]) -> list[Row]:
    """Return templated policies from TEMPLATE or TEMPLATE:NAME, without or with `builtin/`."""
    found = []
    for each in given:
        template, _, name = each.partition(":")
        template = template if "/" in template else f"builtin/{template}"
        more = {"TemplateVariables": {"Name": name}} if name else {}
        found.append({"TemplateName": template, **more})
    return found


def rules_of(given: str) -> str:
    """Return rules that are given as text, as `@FILE`, or as `-` for stdin.

    Raises:
        ConfigurationError: The file can't be read.
        InvalidRequest: The rules are invalid, or too long.
    """
    text, place = given_text(given)
    try:
        parse_rules(text, is_new=True)
    except InvalidRequest as error:
        if place:
            raise InvalidRequest(f"{place}: {error.message}") from None
        if _FILE_NAME.fullmatch(given):
            advice = f"to read a file, write --rules @{given}"
            raise InvalidRequest(f"--rules takes the rules themselves; {advice}") from None
        raise
    return text


def given_text(given: str) -> tuple[str, str]:
    """Return a text that may be `@FILE` or `-`, and the name of its file; "" if it has none."""
    if given == "-":
        return text_in(read_all(sys.stdin.buffer, _RULES_FILE_BYTES_MAX, "stdin"), "stdin"), "stdin"
    if given.startswith("@"):
        return read_text(Path(given[1:]), _RULES_FILE_BYTES_MAX), given[1:]
    return given, ""


# -- text ------------------------------------------------------------------------------------------


def token_text(row: Row) -> str:
    """Return a token as lines for people, in the order of Consul's command."""
    fields = [("AccessorID", [row["AccessorID"]])]
    if "SecretID" in row:
        fields.append(("SecretID", [row["SecretID"]]))
    fields.append(("Description", [row["Description"]]))
    fields += [(name, [row[name]]) for name in ("AuthMethod", "Subject") if row.get(name)]
    fields += [("Local", ["true"])] if row.get("Local") else []
    if not str(row["CreateTime"]).startswith(_NEVER):
        fields.append(("Created", [_time(row["CreateTime"])]))
    fields += [("Expires", [_time(row["ExpirationTime"])])] if "ExpirationTime" in row else []
    return _lines([*fields, *_grants(row)])


def policy_text(row: Row) -> str:
    """Return a policy as lines for people; its rules come last, as they were written."""
    datacenters = row.get("Datacenters") or []
    fields = [("ID", [row["ID"]]), ("Name", [row["Name"]]), ("Description", [row["Description"]])]
    fields += [("Datacenters", [", ".join(datacenters)])] if datacenters else []
    rules = "\n".join(printable(line.expandtabs(2)) for line in row["Rules"].splitlines())
    return f"{_lines(fields)}\nRules:\n{rules}".rstrip()


def role_text(row: Row) -> str:
    """Return a role as lines for people."""
    fields = [("ID", [row["ID"]]), ("Name", [row["Name"]]), ("Description", [row["Description"]])]
    return _lines([*fields, *_grants(row)])


def fields_text(row: Row) -> str:
    """Return the fields of a row as lines for people, without empty ones and indexes."""
    return _lines([(name, [value]) for name, value in row.items() if value and "Index" not in name])


def report_removed(old: Row, new: Row) -> None:
    """Name the links and identities that an update has removed from a token or role."""
    kept = {(label, text) for label, texts in _grants(new, short=True) for text in texts}
    lost = [t for label, texts in _grants(old, short=True) for t in texts if (label, t) not in kept]
    if lost:
        click.echo(
            printable(f"Removed: {', '.join(lost)}. --add keeps the present ones."), err=True
        )


async def holders(**lists: Callable[[], Awaitable[list[Row]]]) -> str:
    """Count the rows that link to a policy or role; "" if none is known. Keywords are nouns."""
    counts = []
    for noun, read in lists.items():
        with suppress(RaftregError):  # a list may be too long
            if rows := await read():
                counts.append(counted(len(rows), noun))
    return with_and(counts) if counts else ""


def summary(row: Row) -> str:
    """Return the names of all links and identities on one line."""
    return ", ".join(
        f"{label.partition(' ')[0].lower()} {value}" if label.endswith("identities") else value
        for label, values in _grants(row, short=True)
        for value in values
    )


def _grants(row: Row, *, short: bool = False) -> Iterator[tuple[str, list[str]]]:
    """Iterate over the kinds of links and identities that a row has, with a text for each one."""
    for field, label in GRANTS.items():
        values = [_grant_text(each, short=short) for each in row.get(field) or ()]
        if values:
            yield label, values


def _grant_text(each: Mapping[str, Any], *, short: bool) -> str:
    if "ID" in each:
        return str(each["Name"]) if short else f"{each['ID']} - {each['Name']}"
    if "NodeName" in each:
        return f"{each['NodeName']} ({each['Datacenter']})"
    if "TemplateName" in each:
        name = (each.get("TemplateVariables") or {}).get("Name", "")
        return f"{each['TemplateName']}{':' if name else ''}{name}"
    datacenters = ", ".join(each.get("Datacenters") or [])
    return f"{each['ServiceName']} ({datacenters})" if datacenters else str(each["ServiceName"])


def _lines(fields: Sequence[tuple[str, Sequence[str]]]) -> str:
    """Align the values of fields. Further values of a field are on lines of their own."""
    width = max(len(name) for name, _ in fields) + 4
    return "\n".join(
        f"{f'{name}:' if at == 0 else '':{width}}{printable(str(value))}".rstrip()
        for name, values in fields
        for at, value in enumerate(values)
    )


def _time(text: str) -> str:
    moment = datetime.fromisoformat(text).astimezone()
    return f"{moment:%Y-%m-%d %H:%M:%S %z}"
