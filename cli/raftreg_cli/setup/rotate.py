"""`raftreg token rotate`: gives the token in a file a new secret, while its programs run.

1. The new secret is stored beside the file. After a kill, the next run sends the same secret.
2. The cluster gets it, and keeps the old one for the longest grace period, so that a kill stops no
   program. Only a secret that shall end at once gets the default period instead.
3. It replaces the file, and the process of a host takes it.
4. The grace period is cut to the chosen one. So no program that follows the file is refused.
"""

import glob
import os
import shlex
import stat
from pathlib import Path

from raftreg.client.access.client_file import TOKENS, data_directory, user_name
from raftreg.client.access.tokens import is_half_rotated, successor_of
from raftreg.client.api import RegistryClient
from raftreg.config import token_in
from raftreg.config.acl import LOOKUP_TOKEN
from raftreg.core.access.host_tokens import lookup_secret
from raftreg.errors import ConfigurationError, Conflict, Forbidden, NotFound, RaftregError
from raftreg.runtime.clock import new_id
from raftreg.runtime.durable import exists, replacing, sync_directory
from raftreg.schema.access.joining import GRACE_S, GRACE_S_MAX
from raftreg_cli.setup.grant import Grants
from raftreg_cli.setup.host import Host, hand_over_tokens
from raftreg_cli.setup.layout import PRIVATE, Layout


async def rotate(client: RegistryClient, user: str | None, grace_s: float) -> Path:
    """Rotate the token of a client, or the grant of a user of its host. Return the token's file.

    Raises:
        RaftregError: The rotation is not finished. Another call finishes it.
    """
    own = _own_file(client, user)
    config = own.parent.parent if own.parent.name == TOKENS else own.parent
    layout = Layout(config, data_directory(config))
    with layout.locked():
        role = layout.claimed
        host = Host(layout, role, {}) if role and own.name == role.token_file else None
        if user is not None:
            file, accessor = config / TOKENS / user, await _granted(client, host, user)
        else:
            file, accessor = own, "self"
        is_host = host is not None and user is None
        if is_host:
            _refuse_stored(layout, token_in(file))
        target = file.resolve()
        resumes, pending = is_half_rotated(target), _pending(target)
        secret = token_in(pending)
        try:
            await _send(client, accessor, secret, GRACE_S_MAX if grace_s else GRACE_S)
        except Forbidden:
            if not resumes:  # no cluster has this secret
                pending.unlink()
            raise
        lookup = config / LOOKUP_TOKEN
        if is_host and exists(lookup) and token_in(lookup) == lookup_secret(token_in(file)):
            _write_like(lookup, lookup, lookup_secret(secret))
        pending.replace(target)
        sync_directory(target.parent)
        try:
            if is_host:
                await hand_over_tokens(client)
            await client.acl.rotate_token(accessor, secret, grace_s)
        except RaftregError as error:
            error.add_note("The old secret may still be valid: run this command again to end it.")
            raise
    return file


def _own_file(client: RegistryClient, user: str | None) -> Path:
    """Return the file of the client's token. Raises `ConfigurationError` unless it is writable."""
    path = Path(client.token_file.path() if client.token_file else "")
    if client.token_file is None or (path.name and not path.is_file()):
        raise ConfigurationError(
            "the token of this command is in no file that could get the new secret: name one with "
            "--token-file, or use `raftreg acl token rotate`"
        )
    if not (path.name and os.access(path.resolve().parent, os.W_OK, effective_ids=True)):
        user = user or (user_name() if path.parent.name == TOKENS else None)
        command = shlex.join(
            ("sudo", "raftreg", "token", "rotate", *(("--user", user) if user else ()))
        )
        raise ConfigurationError(f"this user may replace no token file: run `{command}`")
    return path.absolute()


async def _granted(client: RegistryClient, host: Host | None, user: str) -> str:
    """Return the accessor of a user's grant. Raises `RaftregError` if there is none."""
    if host is None:
        raise ConfigurationError("--user needs the token of a host: run this with sudo on it")
    for grant in await Grants(client, host.settings().node, host.layout.config / TOKENS).all():
        if grant.user == user:
            return grant.accessor
    raise NotFound(f"{user} has no grant: see `sudo raftreg grant list`")


def _refuse_stored(layout: Layout, secret: str) -> None:
    """Raise `Conflict` if the agent has a copy of a host's secret that hides the file."""
    for path in (layout.data / "tokens.json", layout.config / "tokens.json"):
        text = path.read_text("utf-8") if exists(path) else ""
        if secret in text or lookup_secret(secret) in text:
            raise Conflict(
                f"{path} has the old secret, and nothing was changed: set these tokens to an empty "
                "text by PUT /v1/agent/token/KIND, so that the files count"
            )


def _pending(file: Path) -> Path:
    """Return a file with the successor of the secret in a file; create it unless it exists."""
    path = successor_of(file)
    if not exists(path):
        for earlier in file.parent.glob(f".{glob.escape(file.name)}.????????.new"):
            earlier.unlink()
        _write_like(path, file, new_id())
    return path


def _write_like(path: Path, model: Path, secret: str) -> None:
    """Write a secret durably into a file with the owner and the mode of another."""
    status = model.stat()
    with replacing(path, PRIVATE, path.with_name(f".{path.name}.tmp")) as opened:
        os.fchown(opened.fileno(), status.st_uid, status.st_gid)
        os.fchmod(opened.fileno(), stat.S_IMODE(status.st_mode))
        opened.write(f"{secret}\n".encode())


async def _send(client: RegistryClient, accessor: str, secret: str, grace_s: float) -> None:
    """Send the new secret. If the old one is refused, an earlier attempt may have replaced it."""
    try:
        await client.acl.rotate_token(accessor, secret, grace_s)
    except Forbidden as refusal:
        try:
            await client.acl.own_token(secret)
        except Forbidden:
            raise refusal from None
    except RaftregError as error:
        if not error.definite:
            error.add_note("Run this command again: it goes on with the same new secret.")
        raise
