"""Makes this host the first server of a cluster: an empty one, or one from a backup."""

import secrets
import tempfile
from pathlib import Path

from msgspec.structs import replace

from raftreg.config import ServerSettings, join_host_port
from raftreg.config.addresses import RAFT_PORT_DEFAULT
from raftreg.config.interfaces import own_address
from raftreg.core import levels
from raftreg.core.access.commands import AclBootstrap, AclConfigure, AclTokenDelete, AclTokenSet
from raftreg.core.access.host_tokens import accessors_of, host_admit
from raftreg.core.access.invitations import Invitation, InvitationCreate
from raftreg.core.access.records import Mode
from raftreg.core.apply import apply
from raftreg.core.commands import Command
from raftreg.core.history.rules import HistoryRules
from raftreg.core.results import Refused
from raftreg.core.state import State
from raftreg.errors import Conflict, Rejected
from raftreg.model import SERVER_SERVICE
from raftreg.runtime.clock import SystemClock, new_id
from raftreg.schema.access.joining import InviteBody, Welcome, Word
from raftreg.server.access.invitations import check_can_admit, new_invitation, new_word
from raftreg.tls.authority import new_authority
from raftreg.tls.own_certificates import OwnCertificates
from raftreg_cli.processes.founding import (
    Backup,
    found_cluster,
    has_cluster,
    losses,
    paused_joins,
    read_backup,
    restored_from,
)
from raftreg_cli.processes.recovery import check_cluster_is_lost
from raftreg_cli.setup import systemd
from raftreg_cli.setup.host import Host
from raftreg_cli.setup.layout import Layout

_DEFAULTS = ServerSettings()


def preview(host: Host, backup: Path | None) -> dict[str, str]:
    """Return the files that `found` would write, by path."""
    host.layout.check_free(host.role)
    if host.is_set_up:
        return {}
    return host.preview(*_planned(host, read_backup(backup).state if backup else State(), {}))


async def found(
    host: Host, backup: Path | None, *, drill: bool = False
) -> tuple[Word | None, list[str]]:
    """Write the files and the data of the first server.

    A `drill` has the data and the tokens of the backup, but its own keys, and contacts no other
    server.

    Returns:
        An invitation for agents, or None if the host has a cluster; and lines about the backup.

    Raises:
        RaftregError: The host has other data, or the backup can't be used.
    """
    layout = host.layout
    layout.check_free(host.role)
    source = str(Path.cwd() / backup) if backup else ""
    is_founded = host.is_set_up or has_cluster(str(layout.data))
    if is_founded and source not in ("", restored_from(str(layout.data))):
        raise Conflict(
            "this host is a server already, and nothing was changed. If its cluster has lost the "
            "majority, `raftreg operator recover` keeps its data; `raftreg leave --force` moves "
            "them aside"
        )
    if host.is_set_up:
        return None, []
    saved = read_backup(backup, drill=drill) if backup else None
    state = saved.state if saved else State()
    authority = saved.authority if saved and not drill else {}
    welcome, settings = _planned(host, state, new_authority() | authority)
    word = None
    if not is_founded:
        if saved and not drill:
            await _check_cluster_is_lost(host, welcome, state)
        secret = new_id()
        host.claim(settings, secret)
        host.write_keys(welcome)
        OwnCertificates(settings, SystemClock()).issue()
        word = _secure(state, settings, secret)
        if not saved:
            state.history = HistoryRules(keeps_values=True, founded_index=state.index)
        found_cluster(settings, state, source=source)
    if layout.has_systemd:
        systemd.give_to_user(layout.data / "raft")
        systemd.give_to_user(layout.data)
    host.finish(welcome)
    if saved is None:
        return word, []
    return word, _drill_lines(saved) if drill else [*losses(saved), *paused_joins(state)]


def _drill_lines(saved: Backup) -> list[str]:
    """Describe a drill, and what it has shown about a real recovery from its backup."""
    return [
        "This is a drill: it has its own id and CAs, no other datacenter, and replaces nothing.",
        "The backup has the CAs of its servers, so their hosts would accept a real recovery."
        if saved.authority
        else "Warning: the backup has no CAs. After a real recovery all hosts must join again.",
    ]


def _planned(
    host: Host, state: State, authority: dict[str, bytes]
) -> tuple[Welcome, ServerSettings]:
    """Return the description of the cluster for its first server, and that server's settings.

    These have `join`, so that the server never founds another cluster.

    Raises:
        RaftregError: The server could not start with them, or no host could join it.
    """
    catalog = state.catalog
    saved = [catalog.nodes[row.node].datacenter for row in catalog.instances(SERVER_SERVICE)]
    draft = Welcome(
        server=True,
        datacenter=next(filter(None, saved), _DEFAULTS.datacenter),
        domain=_DEFAULTS.dns.domain,
        https=(),
        raft=(join_host_port(own_address((4, 6)) or "127.0.0.1", RAFT_PORT_DEFAULT),),
        files=authority,
    )
    settings = host.checked(draft)
    assert isinstance(settings, ServerSettings)
    check_can_admit(settings, server=False)
    return replace(draft, raft=(join_host_port(settings.address, settings.raft_port),)), settings


async def _check_cluster_is_lost(host: Host, welcome: Welcome, state: State) -> None:
    """Ask the servers of a backup. The keys for that are temporary: a refusal leaves no file."""
    with tempfile.TemporaryDirectory() as directory:
        trial = Host(Layout(Path(directory), Path(directory)), host.role, host.chosen)
        trial.write_keys(welcome)
        settings = trial.checked(welcome)
        assert isinstance(settings, ServerSettings)
        await check_cluster_is_lost(settings, state)


def _secure(state: State, settings: ServerSettings, secret: str) -> Word:
    """Enforce access control in a first state, and add the server's tokens and an invitation."""
    now_ms, invitation_secret = int(SystemClock().wall() * 1000), secrets.token_bytes(16)
    own = host_admit(Invitation(secret_hash=b"", server=True), settings.node, secret, now_ms)
    access = state.acl.settings
    commands: tuple[Command, ...] = (
        AclConfigure(mode=Mode.ENFORCE, expected_mode=access.mode, allow_by_default=False),
        AclTokenDelete(accessors=accessors_of(settings.node)),
        AclBootstrap(token=own.token, reset_index=access.bootstrap_index),
        AclTokenSet(token=own.lookup_token),
        InvitationCreate(invitation=new_invitation(InviteBody(), invitation_secret, now_ms)),
    )
    state.level = levels.NEWEST
    for command in commands:
        result = apply(state, command, state.time_ms).result
        if isinstance(result, Refused):
            raise Rejected(result.message)
    address = settings.public_https.removeprefix("https://")
    return new_word(settings, (address,), invitation_secret, server=False)
