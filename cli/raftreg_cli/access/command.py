"""`raftreg acl`: access control."""

import os
from pathlib import Path
from typing import Any

import click

from raftreg.client.http import TOKEN_HEADER
from raftreg.config.acl import RESET_FILE, RESET_LAST
from raftreg.core.access.records import ANONYMOUS_ID, MANAGEMENT_ID
from raftreg.errors import ConfigurationError, Forbidden
from raftreg.wording import counted
from raftreg_cli.access.rows import Row, token_text
from raftreg_cli.call import Call, with_client, with_output
from raftreg_cli.harms import confirm, harmless, harms
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import Output, show


@click.group(
    cls=LazyGroup,
    found_at={
        "auth-method": "raftreg_cli.login.methods:auth_method",
        "binding-rule": "raftreg_cli.login.rules:binding_rule",
        "denials": "raftreg_cli.access.denials:denials",
        "enforce": "raftreg_cli.access.denials:enforce",
        "policy": "raftreg_cli.access.policies:policy",
        "role": "raftreg_cli.access.roles:role",
        "token": "raftreg_cli.access.tokens:token",
    },
)
def acl() -> None:
    """Manage access control: tokens, policies, roles and auth methods."""


@acl.command("bootstrap")
@click.option(
    "--revoke",
    is_flag=True,
    help="Delete all other management tokens, also those of servers and administrators.",
)
@harms("deletes the tokens of servers and administrators")
@with_client
async def bootstrap(call: Call, revoke: bool) -> None:
    """Create the first management token, which has all permissions.

    Write its SecretID down: only a hash of it is stored. This works once. After the loss of all
    management tokens, `raftreg acl reset` allows another bootstrap.
    """
    if revoke:  # before the bootstrap, which uses up the reset; so no token can be listed yet
        confirm(
            "All other management tokens will be deleted. In a cluster from `raftreg init`, all "
            "servers lose their tokens and grants, and all administrators their access. See "
            "docs/operations/access-control.md#when-the-management-token-is-lost."
        )
    try:
        made = await call.client.acl.bootstrap()
    except Forbidden as error:
        advice = "`raftreg acl reset` on the host of a server permits one more at that server"
        raise Forbidden(f"{error.message}; {advice}") from error
    try:
        more = {"Revoked": await _revoke_others(call, made)} if revoke else {}
    except BaseException:  # also after Ctrl-C: no other command can show the secret
        _show_first(call, made)
        raise
    _show_first(call, {**made, **more})
    if revoke:
        click.echo(f"Revoked {counted(more['Revoked'], 'other management token')}.", err=True)


def _show_first(call: Call, made: Row) -> None:
    call.show(made, token_text(made))
    click.echo("The SecretID is not shown again: only a hash of it is stored.", err=True)


async def _revoke_others(call: Call, own: Row) -> int:
    """Revoke all other tokens with the management policy; return their number.

    They are deleted, except the anonymous token, which only loses the policy. This repeats until
    there are none, since such a token could have created another one meanwhile.
    """
    headers = {TOKEN_HEADER: own["SecretID"]}

    async def rows(path: str) -> list[Row]:
        response = await call.client.request("GET", f"/v1/acl/{path}", headers=headers)
        found: list[Row] = response.json(list[Row])
        return found

    count = 0
    while True:
        roles = await rows(f"roles?policy={MANAGEMENT_ID}")
        links = {MANAGEMENT_ID, *(role["ID"] for role in roles)}
        paths = [f"policy={MANAGEMENT_ID}", *(f"role={role['ID']}" for role in roles)]
        found = {row["AccessorID"]: row for path in paths for row in await rows(f"tokens?{path}")}
        found.pop(own["AccessorID"], None)
        if not found:
            return count
        for accessor, row in found.items():
            path = f"/v1/acl/token/{accessor}"
            if accessor == ANONYMOUS_ID:
                body = _without_links(row, links)
                await call.client.request("PUT", path, json=body, headers=headers)
            else:
                await call.client.request("DELETE", path, headers=headers)
        count += len(found)


def _without_links(row: Row, ids: set[str]) -> Row:
    """Return a token without its links to these policies and roles."""
    kept = {
        kind: [link for link in row.get(kind) or () if link["ID"] not in ids]
        for kind in ("Policies", "Roles")
    }
    return {**row, **kept}


@acl.command("reset")
@click.option(
    "--data-dir",
    required=True,
    envvar="RAFTREG_DATA_DIR",
    show_envvar=True,
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Data directory of the server on this host.",
)
@harmless
@with_output
def reset(data_dir: Path, output: Output) -> None:
    """Allow one more `raftreg acl bootstrap`, after the loss of all management tokens.

    Run it on the host of a server, as a user who may write into its data directory.
    """
    file = data_dir / RESET_FILE
    try:
        # No symbolic link: with one the user of the server could change any file of root.
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW)
        with os.fdopen(descriptor, "w") as opened:
            opened.write(f"{RESET_LAST}\n")
            os.fchmod(descriptor, 0o644)  # the server may run as another user; there is no secret
    except OSError as problem:
        raise ConfigurationError(f"can't write {file}: {problem.strerror}") from None
    data: dict[str, Any] = {"File": str(file)}
    show(output, data, "Run `raftreg acl bootstrap` on this host now.")
