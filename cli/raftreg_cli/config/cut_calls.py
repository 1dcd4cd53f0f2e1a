"""Warnings about the calls that a change of entries cuts off. They never fail a command."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import click

from raftreg.client.http import Response
from raftreg.errors import RaftregError
from raftreg_cli.call import Call
from raftreg_cli.output import printable

_ANSWER_S: Final = 5.0


async def warn_of_write(call: Call, response: Response) -> None:
    """Print the warnings about the write that has this response."""
    warn(await warnings_of_write(call, response))


async def warnings_of_write(call: Call, response: Response) -> list[str]:
    """Return the sentences of `warn_of_write`."""
    params = {"revision": response.headers.get("X-Consul-Index", "0")}
    return await _asked(call, "GET", "/v1/mesh/config/warnings", params=params)


async def warn_of_trial(call: Call, operations: Sequence[Mapping[str, Any]]) -> None:
    """Print the warnings about a batch that is not written."""
    params = {"dry-run": "", "warnings": ""}
    body = {"Operations": operations}
    warn(await _asked(call, "PUT", "/v1/mesh/config", params=params, json=body))


def warn(lines: Sequence[str]) -> None:
    """Print sentences as warnings."""
    for line in lines:
        click.echo(printable(f"Warning: {line}"), err=True)


async def _asked(call: Call, method: str, path: str, **options: Any) -> list[str]:
    try:
        response = await call.client.request(
            method, path, accept=(200, 404), deadline_s=_ANSWER_S, repeat_s=0.0, **options
        )
        # Servers of 0.4 know neither the route nor the field.
        return list(response.json().get("Warnings", ())) if response.status == 200 else []
    except RaftregError as error:
        return [f"It is unknown whether this change cuts off calls: {error.message}"]
