"""Explanations for results that are old, or that access control may have hidden."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import click

from raftreg.client.api import RegistryClient
from raftreg.errors import NotFound, RaftregError
from raftreg_cli.durations import age_text

#: Key in the context of a command that has printed an empty table.
EMPTY: Final = "raftreg.empty"
#: Age from which data no longer count as current.
OLD_S: Final = 5.0


@asynccontextmanager
async def explained(
    client: RegistryClient, meta: dict[str, Any], *, has_token: bool
) -> AsyncIterator[None]:
    """Add an explanation if the command in this block may have seen old or partial data.

    From now on the client refuses each list that may be empty only because of the token.

    Args:
        client: The client of the command.
        meta: The context of the command.
        has_token: The client sends a token. Servers tell nobody else that they hide something.

    Raises:
        NotFound: The command raised it. The text says that the object may be hidden.
    """
    client.refuse_hidden = True
    try:
        yield
    except NotFound as error:
        warn_of_old_copy(client)  # before the next request
        if client.was_filtered:
            raise NotFound(f"{error.message} (or the token may not read it)") from error
        if not has_token and await _checks_tokens(client):
            raise NotFound(f"{error.message} (or reading it needs a token)") from error
        raise
    finally:
        warn_of_old_copy(client)
        if client.age_s > OLD_S and meta.get("raftreg.takes_stale") and not client.datacenter:
            fault = f"this answer is {age_text(client.age_s)}: there is no contact with a leader"
            click.echo(f"Warning: {fault}. `raftreg status` tells more.", err=True)
    if client.was_filtered:
        click.echo("Some results are left out: the token may not read them.", err=True)
    elif EMPTY in meta and not has_token and await _checks_tokens(client):
        text = "Access control is on and no token was sent: there may be results that need one."
        click.echo(text, err=True)


def warn_of_old_copy(client: RegistryClient) -> None:
    """State the age of the last response once, if it is old and `--datacenter` was given."""
    age_s, client.last_age_s = client.last_age_s, 0.0
    if client.datacenter and age_s > OLD_S:
        cause = f"there is no contact with a leader of {client.datacenter}"
        fault = f"this answer is {age_text(age_s)}: {cause}"
        click.echo(f"Warning: {fault}. `raftreg status` tells more.", err=True)


async def _checks_tokens(client: RegistryClient) -> bool:
    """Return whether access control is on; False if the registry does not tell."""
    try:
        await client.request("GET", "/v1/acl/token/self", params={"dc": None})
    except RaftregError:
        return False
    return True
