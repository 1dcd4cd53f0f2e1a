"""Changes of several configuration entries in one request: all take effect, or none."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any

import click

from raftreg.client.http import Response
from raftreg.client.options import segment
from raftreg.errors import RaftregError
from raftreg_cli import output
from raftreg_cli.call import Call, undo_command
from raftreg_cli.output import printable

_PLACE = re.compile(r"Operations\[(\d+)\]: ")


async def send(
    call: Call,
    operations: Sequence[Mapping[str, Any]],
    author_headers: Mapping[str, str],
    *,
    places: Sequence[str] = (),
    flags: Sequence[str] = (),
) -> Response:
    """Send operations to `PUT /v1/mesh/config`.

    Args:
        call: The running command.
        operations: Operations in the format of the API.
        author_headers: Author and reason of the change.
        places: Origin of each operation (a file and line), for error messages.
        flags: Parameters without a value, such as `dry-run`.

    Raises:
        RaftregError: The change was refused, and nothing was written.
    """
    body = {"Operations": operations}
    params = dict.fromkeys(flags, "")
    try:
        response = await call.client.request(
            "PUT", "/v1/mesh/config", params=params, json=body, headers=author_headers
        )
    except RaftregError as error:
        text = _PLACE.sub(lambda found: _prefix(places, int(found[1])), error.message, count=1)
        raise type(error)(text) from error
    return response


async def offer_restore(call: Call, kind: str, name: str, response: Response) -> None:
    """Tell a person how a write has changed an entry that existed, and how to restore the entry."""
    if not output.is_watched():
        return
    with suppress(RaftregError):
        versions = await call.get(f"/v1/mesh/config/{segment(kind)}/{segment(name)}/versions")
        for new, old in pairwise(versions[:2]):
            if new["Revision"] == response.index and new["Change"] != "created":
                cas = 0 if new["Change"] == "deleted" else response.index
                words = kind, name, str(old["Revision"]), f"--cas={cas}"
                click.echo(printable(f"{kind} {name}: {summary(new)}."), err=True)
                click.echo(
                    printable(f"To undo: {undo_command('config', 'restore', *words)}"), err=True
                )


def change_lines(result: Mapping[str, Any]) -> list[str]:
    """Return a line for each changed entry."""
    return [
        printable(f"{each['Kind']} {each['Name']}: {summary(each)}") for each in result["Changes"]
    ]


def summary(change: Mapping[str, Any]) -> str:
    """Return the changed fields of an entry, or the kind of change when there are none."""
    fields = ", ".join(change["Fields"])
    return f"changed {fields}" if fields else str(change["Change"])


def _prefix(places: Sequence[str], number: int) -> str:
    """Return the beginning of an error message: the origin of an operation, if it is known."""
    return f"{places[number]}: " if number < len(places) else ""
