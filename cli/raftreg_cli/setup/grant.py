"""`raftreg grant`: gives a user of this host a token for some services; lists and revokes them."""

import functools
import os
import pwd
import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from raftreg.client.access.client_file import TOKENS
from raftreg.client.api import RegistryClient
from raftreg.client.options import segment
from raftreg.config import token_in
from raftreg.errors import ConfigurationError, NotFound
from raftreg.runtime.clock import new_id
from raftreg.runtime.durable import replacing
from raftreg.schema.access.joining import (
    HOSTS_PATH,
    SERVICE_PATTERN,
    USER_PATTERN,
    GrantBody,
    GrantJson,
)
from raftreg_cli.call import with_output
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import CreatingGroup
from raftreg_cli.output import Output, columns, show
from raftreg_cli.processes import process
from raftreg_cli.setup.host import Host, directory_option
from raftreg_cli.setup.layout import PRIVATE, Layout


@dataclass(frozen=True)
class Grants:
    """The grants of this host: tokens in the cluster, and a file with each secret.

    Attributes:
        client: Client with the token of the host.
        node: Name of the host.
        directory: Has a file for each user.
    """

    client: RegistryClient
    node: str
    directory: Path

    @property
    def _path(self) -> str:
        return f"{HOSTS_PATH}/{segment(self.node)}/grants"

    async def all(self) -> list[GrantJson]:
        """Return the grants of all users."""
        response = await self.client.request("GET", self._path)
        found: list[GrantJson] = response.json(list[GrantJson])
        return found

    async def services(self, user: str) -> set[str]:
        """Return the services that a user was granted."""
        return {name for each in await self.all() if each.user == user for name in each.services}

    async def write(self, user: str, services: Iterable[str]) -> GrantJson:
        """Set the services of a user. A valid secret stays, so running programs keep working."""
        account, file = _account(user), self.directory / user
        present = _present_secret(file)
        body = GrantBody(user=user, services=tuple(services), token=new_id(), present=present)
        Layout.make_directory(self.directory)
        with replacing(file, PRIVATE, file.with_name(f".{user}.tmp")) as opened:
            try:  # first, so that the cluster gets no grant without a file
                os.fchown(opened.fileno(), account.pw_uid, account.pw_gid)
            except PermissionError:
                raise ConfigurationError(f"only root can give a file to {user}: use sudo") from None
            response = await self.client.request("PUT", self._path, json=body)
            made: GrantJson = response.json(GrantJson)
            opened.write(f"{body.token if made.has_new_secret else present}\n".encode())
        return made

    async def delete(self, user: str) -> None:
        """Delete the file of a user, and then its token. Neither has to exist."""
        (self.directory / user).unlink(missing_ok=True)  # so refused watches wait for a new token
        await self.client.request("DELETE", f"{self._path}/{segment(user)}")


def _present_secret(file: Path) -> str:
    """Return the secret in a file; "" if it is missing, or its user has damaged it.

    Raises:
        ConfigurationError: It can't be read. A new secret would revoke the one in use.
    """
    try:
        return token_in(file)
    except ConfigurationError as error:
        cause = error.__cause__
        if isinstance(cause, OSError) and not isinstance(cause, FileNotFoundError):
            raise
        return ""


def _account(user: str) -> pwd.struct_passwd:
    try:
        return pwd.getpwnam(user)
    except KeyError:
        raise ConfigurationError(
            f"this host has no user {user}: correct --user, or run `sudo useradd --system {user}`"
        ) from None


def _with_grants(command: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run a command with the `Grants` of this host, whatever the variables of clients name."""

    async def connected(host: Host, options: dict[str, Any]) -> None:
        settings = host.settings()
        async with host.client([settings.local_http]) as client:
            await command(Grants(client, settings.node, host.layout.config / TOKENS), **options)

    @directory_option
    @with_output
    @functools.wraps(command)
    def run(directory: Path | None, **options: Any) -> None:
        layout = Layout.of(directory)
        if (role := layout.role()) is None:
            raise ConfigurationError(
                "grants are for hosts that `raftreg init` or `raftreg join` has set up, and "
                f"{layout.config} has none. `raftreg dev` needs no token"
            )
        with layout.locked():
            process.run(connected(Host(layout, role, {}), options))

    return run


def _service(name: str) -> str:
    if not re.fullmatch(SERVICE_PATTERN, name):
        raise ValueError(f"{name!r} is not the name of one service")
    return name


def _user(name: str) -> str:
    if not re.fullmatch(USER_PATTERN, name):
        raise ValueError(f"{name!r} is not the name of a user")
    return name


_user_option = click.option(
    "--user",
    type=_user,
    envvar=("SUDO_USER", "USER"),  # without sudo, the error must be about sudo
    required=True,
    metavar="NAME",
    help="User of this host; by default the one who runs sudo.",
)


@click.group(cls=CreatingGroup)
def grant() -> None:
    """Let a user of this host act as a service; list or revoke such grants."""


@grant.command()
@click.argument("services", metavar="SERVICE...", type=_service, nargs=-1, required=True)
@_user_option
@_with_grants
@harmless
async def create(grants: Grants, services: tuple[str, ...], user: str, output: Output) -> None:
    """Let a user of this host act as some services, besides those granted before.

    The user may then register them, run their sidecars, and use keys and locks below app/SERVICE/.
    Commands, sidecars and Python clients find the token themselves. `raftreg grant list` shows the
    grants, and `raftreg grant revoke` ends one.
    """
    if _account(user).pw_uid == os.geteuid():
        raise ConfigurationError(f"{user} has the token of this host: name another with --user")
    made = await grants.write(user, (await grants.services(user)).union(services))
    file = f"For Consul's clients: CONSUL_HTTP_TOKEN_FILE={grants.directory / user}"
    show(output, made, f"{_text(made)}\n{file}")


@grant.command("list")
@_with_grants
async def list_grants(grants: Grants, output: Output) -> None:
    """List the users of this host that have a grant."""
    found = await grants.all()
    rows = [(each.user, " ".join(each.services), " ".join(each.keys) or "-") for each in found]
    show(output, found, columns(("USER", "SERVICES", "KEYS"), rows, "This host has no grants."))


@grant.command()
@click.argument("services", metavar="[SERVICE]...", type=_service, nargs=-1)
@_user_option
@_with_grants
@harmless
async def revoke(grants: Grants, services: tuple[str, ...], user: str, output: Output) -> None:
    """Take some services from a user; without any, revoke the user's token.

    Instances that the user has registered are not deregistered.
    """
    granted = await grants.services(user)
    if missing := set(services) - granted:
        raise NotFound(f"{user} has no grant for {min(missing)}: see `sudo raftreg grant list`")
    if services and (left := granted.difference(services)):
        made = await grants.write(user, left)
        show(output, made, _text(made))
        return
    await grants.delete(user)
    text = f"Revoked the token of {user}." if granted else f"Nothing to do: {user} has no grant."
    show(output, {"User": user, "Services": []}, text)


def _text(made: GrantJson) -> str:
    may = f"{made.user} may act as {', '.join(made.services)}"
    if made.keys:
        return f"{may}, and use keys and locks below {', '.join(made.keys)}."
    return f"{may}. This host has no right to keys or locks: see docs/operations/grants.md."
