"""`raftreg context`: lists and selects the registries of a user."""

import os
import re
from typing import Final

import click

from raftreg.client.access import contexts
from raftreg.client.access.client_file import DIRECTORY_VARIABLE, NAME, user_directory
from raftreg.client.access.defaults import ADDRESS_VARIABLES, find_target
from raftreg.errors import ConfigurationError
from raftreg_cli.call import with_output
from raftreg_cli.contexts import selection
from raftreg_cli.contexts.remote import USER
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import ListingGroup
from raftreg_cli.output import Output, columns, printable, show
from raftreg_cli.setup.layout import explained_files

#: Variables that win over the selection.
_VARIABLES: Final = (*ADDRESS_VARIABLES, DIRECTORY_VARIABLE, contexts.CONTEXT_VARIABLE)


@click.group(cls=ListingGroup)
def context() -> None:
    """List and select the clusters that this user has joined."""


@context.command("list")
@with_output
def list_(output: Output) -> None:
    """List the clusters that this user can call, and mark the current one.

    Each `raftreg join` of a person makes a context. `dev` is 127.0.0.1:8500 without a token, and
    `host` is the cluster of a joined host. RAFTREG_CONTEXT=NAME selects a context for one shell.
    """
    current, rows, cells = _current(), [], []
    for name, place in contexts.known().items():
        servers = contexts.Context(name, place, "").file().http_addr or contexts.LOCAL_ADDRESS
        cause = current.cause if current and current.directory == place else ""
        text = (place / NAME).read_text(errors="replace") if place else ""
        user = "".join(re.findall(f"(?m)^{USER}(.*)", text))
        rows.append({"name": name, "current": cause, "user": user, "servers": servers.split(",")})
        cells.append((name, cause and f"* {cause}", user, servers))
    show(output, rows, columns(("Name", "Current", "Person", "Servers"), cells))


@context.command()
@click.argument(
    "name", shell_complete=lambda _, __, typed: [n for n in contexts.known() if n.startswith(typed)]
)
@harmless
@with_output
def use(name: str, output: Output) -> None:
    """Select the context NAME for all shells of this user. Running programs keep theirs."""
    directory = contexts.named(name, "selection").directory
    with explained_files():
        selection.select(name)
    show(output, {"context": name}, f"The context {name} is selected.")
    _warn_of_variables(_VARIABLES)
    if directory != user_directory() and user_directory() in contexts.joined().values():
        click.echo(f"Warning: clients of 0.5 still use the files in {user_directory()}.", err=True)


def _current() -> contexts.Context | None:
    """Return the context that commands use. Warn if they are refused, or a variable names none."""
    try:
        target = find_target(is_command=True)
    except ConfigurationError as error:
        for line in f"Warning: {error.message}".splitlines():
            click.echo(printable(line), err=True)
        return None
    _warn_of_variables(_VARIABLES[:-1])
    if target.context or any(map(os.environ.get, _VARIABLES)):
        return target.context
    return contexts.named(
        contexts.HOST if contexts.HOST in contexts.known() else contexts.DEV, "default"
    )


def _warn_of_variables(names: tuple[str, ...]) -> None:
    if name := next(filter(os.environ.get, names), None):
        click.echo(printable(f"Warning: {name}={os.environ[name]} wins in this shell."), err=True)
