"""Makes this host a member of a cluster, by an invitation."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from raftreg.config import AgentSettings
from raftreg.config.authority import HTTPS_CA, read_pem
from raftreg.decoding import file_text
from raftreg.durable import make_directory_durably
from raftreg.errors import ConfigurationError, Conflict, NoLeader, RaftregError, Unreachable
from raftreg.schema.joining import WORD_CHARS_MAX, Welcome, Word, parse_word
from raftreg.tls.authority import with_sha256
from raftreg_cli.processes import process
from raftreg_cli.setup.host import Host
from raftreg_cli.setup.invited import Inviter, NotVerified
from raftreg_cli.setup.layout import Layout, Role, explained_files

TIMEOUT_S: Final = 20.0
#: Time limit for a host that is set up: it also starts without servers.
_AGAIN_S: Final = 3.0


def read_word(file: BinaryIO, place: str) -> Word:
    """Read an invitation from a file. The text of a `ConfigurationError` begins with `place`."""
    try:
        return parse_word(file_text(file.read(4 * WORD_CHARS_MAX)))
    except (ValueError, ConfigurationError) as error:
        raise ConfigurationError(f"{place}: {error}") from None


async def preview(host: Host, word: Word, timeout_s: float) -> dict[str, str]:
    """Return the files that `join` would write, by path. The invitation is not used up."""
    _check_host(host, word)
    if host.is_set_up:
        return {}
    welcome = await _ask(Inviter(word, timeout_s), host, host.secret(), dry_run=True)
    return host.preview(welcome, host.checked(welcome))


async def join(host: Host, word: Word, timeout_s: float) -> bool:
    """Get the host admitted, and write its files. Return False if it had them already.

    All that can be checked is checked before the invitation is used.

    Raises:
        RaftregError: The host was not admitted, or a file can't be written.
    """
    _check_host(host, word)
    secret = host.secret()
    if host.is_set_up:
        await _join_again(host, word, secret)
        return False
    inviter = Inviter(word, timeout_s)
    host.claim(host.checked(await _ask(inviter, host, secret, dry_run=True)), secret)
    welcome = await _ask(inviter, host, secret, dry_run=False)
    host.write_keys(welcome)
    host.finish(welcome)
    return True


def _check_host(host: Host, word: Word) -> None:
    """Check that the host has no files of others, and no settings or data of another cluster."""
    layout = host.layout
    layout.check_free(host.role)
    is_member = host.is_set_up or (layout.data / "raft").exists()
    if is_member and not with_sha256(read_pem(layout.config / HTTPS_CA) or b"", word.ca_sha256):
        raise Conflict("this host belongs to another cluster: run `raftreg leave` first")


async def _join_again(host: Host, word: Word, secret: str) -> None:
    """Get the tokens of a host back if the cluster has lost them, as by the restore of a backup."""
    with suppress(Unreachable, NoLeader, NotVerified):
        await Inviter(word, _AGAIN_S).ask(host.settings().node, secret, dry_run=False)


async def _ask(inviter: Inviter, host: Host, secret: str, *, dry_run: bool) -> Welcome:
    welcome = await inviter.ask(str(host.chosen["node"]), secret, dry_run=dry_run)
    if welcome.server != host.is_server:
        raise RaftregError("the invitation was changed: get a new one with `raftreg invite`")
    return welcome


def join_for_agent(
    settings: AgentSettings, read: Callable[..., AgentSettings]
) -> Callable[[], AgentSettings]:
    """Join by `invitation_file`, with all files in the data directory.

    Args:
        settings: Settings of the agent before it has joined.
        read: Loads them again; see `raftreg.config.load`.

    Returns:
        A function that loads the settings, with the written ones for what they leave open.
    """
    directory = Path(settings.data_dir).absolute()
    layout = Layout(directory, directory)
    host = Host(layout, Role.AGENT, {"node": settings.node}, lambda file: read(base_file=file))
    with explained_files():
        make_directory_durably(directory)
    with layout.locked():
        file = Path(settings.invitation_file)
        if file.exists() or not host.is_set_up:  # a used invitation may be taken away
            with explained_files(), file.open("rb") as opened:
                word = read_word(opened, str(file))
            if word.server:
                raise ConfigurationError(f"{file} invites a server: use `raftreg join` for that")
            process.run(join(host, word, TIMEOUT_S))
    return partial(read, base_file=host.settings_file)
