"""Makes this host a member of a cluster, by an invitation."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog

from raftreg.client.access.remedies import UNKNOWN_TOKEN
from raftreg.config import AgentSettings
from raftreg.config.authority import HTTPS_CA, current_ca
from raftreg.errors import (
    ConfigurationError,
    Conflict,
    ConnectionLost,
    DeadlineExceeded,
    NoLeader,
    RaftregError,
    Unreachable,
)
from raftreg.runtime.clock import new_id
from raftreg.runtime.durable import exists, make_directory_durably
from raftreg.schema.access.joining import Welcome, Word, read_word
from raftreg_cli.processes import process
from raftreg_cli.setup import copies
from raftreg_cli.setup.host import Host, hand_over_tokens
from raftreg_cli.setup.invited import Inviter, NotVerified
from raftreg_cli.setup.layout import Layout, Role, explained_files

if TYPE_CHECKING:
    from raftreg_agent.local import LocalAgent

TIMEOUT_S: Final = 20.0
#: Time limit for a host that is set up: it also starts without servers.
_AGAIN_S: Final = 3.0
_ON_A_COPY: Final = "run `raftreg leave`, which does not affect the original, and join again"
#: Time between two looks of a running agent for a lost token, and after a failed join.
_LOOK_S: Final = 2.0
_REFUSED_S: Final = 20.0

_log = structlog.get_logger(__name__)


def refuse_datacenter(word: Word) -> None:
    """Raise `ConfigurationError` if an invitation is for a datacenter."""
    if word.datacenter:
        raise ConfigurationError(
            "this invitation is for a datacenter: use it with `raftreg datacenter join`. "
            "`raftreg invite` prints one for a host"
        )


async def preview(host: Host, word: Word, timeout_s: float) -> dict[str, str]:
    """Return the files that `join` would write, by path. The invitation is not used up."""
    inviter = await _inviter(host, word, timeout_s)
    if host.is_set_up:
        return {}
    welcome = await _ask(inviter, host, host.secret() or new_id(), dry_run=True)
    return host.preview(welcome, host.checked(welcome))


async def join(host: Host, word: Word, timeout_s: float) -> bool:
    """Get the host admitted, and write its files. Return False if it had valid ones already.

    All that can be checked is checked before the invitation is used. A secret that the cluster does
    not know is never used again: it may have been revoked because it has leaked.

    Raises:
        RaftregError: The host was not admitted, or a file can't be written.
    """
    inviter = await _inviter(host, word, timeout_s)
    if host.is_set_up:
        if not await _has_lost_its_token(host, await _inviter(host, word, _AGAIN_S)):
            return False
        node, secret = host.settings().node, new_id()
        await inviter.ask(node, secret, dry_run=True)
        host.layout.delete_grants()
        host.write_tokens(secret)
        await inviter.ask(node, secret, dry_run=False)
        if not host.read:  # else this process is the agent
            async with host.client([host.settings().local_http]) as client:
                await hand_over_tokens(client)
        return True
    has_token = await inviter.knows(host.secret())
    secret = host.secret() if has_token else new_id()
    host.claim(host.checked(await _ask(inviter, host, secret, dry_run=True)), secret)
    welcome = await _ask(inviter, host, secret, dry_run=False, has_token=has_token)
    host.write_keys(welcome)
    host.finish(welcome)
    return True


async def _inviter(host: Host, word: Word, timeout_s: float) -> Inviter:
    """Return the cluster. Raises `Conflict` for files of others, of another cluster or machine."""
    layout = host.layout
    layout.check_free(host.role)
    if copies.is_other_machine(layout):
        raise Conflict(f"this host is a copy of another machine: {_ON_A_COPY}")
    if not (host.is_set_up or exists(layout.data / "raft")):
        return Inviter(word, timeout_s)
    inviter = Inviter(word, timeout_s, current_ca(layout.config / HTTPS_CA, layout.data))
    if not await inviter.is_own_cluster():
        raise Conflict(
            "this host belongs to another cluster: run `raftreg leave` first. If only the CA was "
            f"changed by hand, copy {HTTPS_CA} from a server"
        )
    return inviter


async def _has_lost_its_token(host: Host, inviter: Inviter) -> bool:
    """Return whether the cluster refuses the token of a host; False if no leader answers.

    Raises:
        Conflict: The host is a copy, or has joined on other terms than this invitation has.
    """
    settings, secret = host.settings(), host.secret()
    with suppress(Unreachable, NoLeader, NotVerified, DeadlineExceeded, ConnectionLost):
        if not await inviter.knows(secret):
            return True
        welcome = await inviter.ask(settings.node, secret, dry_run=True)
        if host.read:  # a container must start; its agent refuses to run as a copy
            return False
        async with await inviter.client(secret) as client:
            if await copies.lives_elsewhere(client, settings):
                raise Conflict(
                    f"this host is a copy of {settings.node}, which runs at another address: "
                    f"{_ON_A_COPY}. If only the address has changed, restart the {host.role.value}"
                )
        if welcome.has_other_terms:
            raise Conflict(
                "this host has joined with other services or keys than this invitation allows, and "
                "nothing was changed: run `raftreg leave` first"
            )
    return False


async def _ask(inviter: Inviter, host: Host, secret: str, **options: bool) -> Welcome:
    welcome = await inviter.ask(str(host.chosen["node"]), secret, **options)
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
    host, file = _host_in_data_dir(settings, read), Path(settings.invitation_file)
    with explained_files():
        make_directory_durably(host.layout.data)
    with host.layout.locked():
        if exists(file) or not host.is_set_up:  # a used invitation may be taken away
            process.run(join(host, _word_for_agent(file), TIMEOUT_S))
    return partial(read, base_file=host.settings_file)


async def stay_joined(read: Callable[..., AgentSettings], local: LocalAgent) -> None:
    """Join again by `invitation_file` whenever a running agent has lost its token, until cancelled.

    A host with `forget_after_s` loses it while it is cut off, and nothing restarts its container.
    """
    host, file = _host_in_data_dir(local.settings, read), Path(local.settings.invitation_file)
    while True:
        await asyncio.sleep(_LOOK_S)
        if local.lease.outage.reason.startswith(UNKNOWN_TOKEN):
            try:
                await join(host, _word_for_agent(file), TIMEOUT_S)
            except RaftregError as error:
                _log.warning("not_joined_again", reason=error.message)
                await asyncio.sleep(_REFUSED_S)
            local.tokens.reload()


def _host_in_data_dir(settings: AgentSettings, read: Callable[..., AgentSettings]) -> Host:
    directory = Path(settings.data_dir).absolute()
    layout = Layout(directory, directory)
    return Host(layout, Role.AGENT, {"node": settings.node}, lambda file: read(base_file=file))


def _word_for_agent(file: Path) -> Word:
    with explained_files(), file.open("rb") as opened:
        word = read_word(opened, str(file))
    refuse_datacenter(word)
    if word.server or word.user:
        kind = "server" if word.server else "person"
        raise ConfigurationError(f"{file} invites a {kind}: use `raftreg join` for that")
    return word
