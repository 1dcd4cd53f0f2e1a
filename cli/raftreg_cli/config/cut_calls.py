"""The trial before each write of entries: it stops a command that would cut live calls off."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import click

from raftreg_cli.call import Call
from raftreg_cli.harms import confirm, harms, harms_of
from raftreg_cli.output import printable

#: Declares the harm of a command that calls `try_write`.
cuts_calls: Final = harms("cuts off calls that work now")
#: A write that the trial refuses gets the same refusal, in its own words. Consul has no trial.
_NO_VERDICT: Final = (400, 403, 404, 405, 409, 413)


async def try_write(
    call: Call, operations: Sequence[Mapping[str, Any]], *, replaces: bool = False
) -> list[str]:
    """Try operations of `PUT /v1/mesh/config`, and return the warnings to print after the write.

    A harmless command names its victim itself, and only gets the warnings.

    Args:
        call: The running command.
        operations: The write, or one with the same effect.
        replaces: Whole entries are replaced, so the user may not see which sources and sites end.

    Raises:
        NotConfirmed: Calls that work now would fail.
    """
    if not operations:
        return []
    response = await call.client.request(
        "PUT",
        "/v1/mesh/config",
        params={"dry-run": "", "warnings": ""},
        json={"Operations": operations},
        accept=(200, *_NO_VERDICT),
    )
    found = response.json() if response.status == 200 else {}
    dropped = found.get("Dropped", []) if replaces else []
    harmed = [*found.get("Harms", ()), *dropped]
    if harmed and harms_of(click.get_current_context().command):
        confirm("\n".join(harmed))
    return [*found.get("Warnings", ()), *dropped]


def warn(lines: Iterable[str]) -> None:
    """Print sentences as warnings."""
    for line in lines:
        click.echo(printable(f"Warning: {line}"), err=True)
