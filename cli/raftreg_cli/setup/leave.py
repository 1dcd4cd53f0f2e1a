"""Takes this host out of its cluster. Each step can be repeated."""

import asyncio
import datetime
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raftreg.client.api import RegistryClient
from raftreg.client.options import Consistency, Read, segment
from raftreg.client.retry import ADDRESSES_MAX
from raftreg.config import ServerSettings, join_host_port, split_host_port
from raftreg.config.processes import ProcessSettings
from raftreg.errors import ConfigurationError, Conflict, Forbidden, RaftregError
from raftreg.model import SERVER_SERVICE
from raftreg.remote.servers import saved_urls
from raftreg.runtime.clock import SystemClock
from raftreg.runtime.durable import exists, for_this_process, make_directory_durably, sync_directory
from raftreg.schema.access.joining import HOSTS_PATH, INVITATIONS_PATH, InvitationJson
from raftreg.schema.servers import HTTPS_META
from raftreg.wording import counted
from raftreg_cli.processes.process import STOP_S
from raftreg_cli.setup import copies, systemd
from raftreg_cli.setup.host import Host
from raftreg_cli.setup.layout import LEFT, PRIVATE, Layout, Role

_POLL_S: Final = 0.1
_LOCAL_S: Final = 2.0


class Left(NamedTuple):
    """A host that has left.

    Attributes:
        node: Its name; "" if it had not finished joining.
        data: Directory that has its former data and settings.
        server: It was a server.
        was_told: The cluster has removed it.
        was_copy: It was a copy of the host of that name, which stays.
        stranded: Ids of the valid invitations whose last server it was.
    """

    node: str
    data: Path
    server: bool
    was_told: bool
    was_copy: bool
    stranded: Sequence[str] = ()

    def text(self) -> str:
        """Return the result for people."""
        node, holds = self.node or "NAME", " They hold keys of the cluster." if self.server else ""
        first = f"`sudo raftreg operator raft remove {node}` and " if self.server else ""
        told = (
            f"{node} has left, and its tokens are revoked."
            if self.was_told
            else f"No server was told. If the cluster lists this host, run {first}"
            f"`sudo raftreg forget {node}` on a server."
        )
        if self.was_copy:
            told = f"This host was a copy of {node}, which keeps its tokens."
        for each in self.stranded:
            told += (
                f"\nIt was the last server in invitation {each}: no host can join with that. "
                f"Replace it, and run `sudo raftreg invite revoke {each}` on a server."
            )
        return (
            f"{told}\nIts data and settings are in {self.data}; delete them when you like.{holds}"
        )


async def leave(layout: Layout, *, force: bool) -> Left:
    """Remove the host from the cluster, stop its process, and move its files aside.

    Raises:
        Conflict: The other servers would have no majority, or the process does not stop.
        RaftregError: No server was reached.
    """
    role, node, is_copy = layout.role(), "", copies.is_other_machine(layout)
    stranded: list[str] | None = None
    if role is not None:
        host = Host(layout, role, {})
        settings = host.settings()
        node = settings.node
        if not (force or is_copy):
            try:
                stranded = await _leave_cluster(host, settings)
                is_copy = stranded is None
            except RaftregError as error:
                error.message += "; run this command again later, or leave anyway with --force"
                raise
        await _stop(host, settings)
    is_server = layout.claimed is Role.SERVER
    return Left(
        node, _move_aside(layout), is_server, bool(node) and not force, is_copy, stranded or ()
    )


async def _leave_cluster(host: Host, settings: ProcessSettings) -> list[str] | None:
    """Remove the host from Raft and from the catalog, and revoke its tokens.

    Returns:
        `Left.stranded`; None on a copy.
    """
    stranded = []
    async with host.client(await _other_servers(host, settings)) as client:
        try:
            if not host.is_server:
                await client.operator.raft_configuration()  # an agent stays if no leader answers
                await _stop(host, settings)
            if await copies.lives_elsewhere(client, settings):
                return None
            if host.is_server:
                stranded = await _invitations_only_to(client, settings.public_https)
                await _leave_raft(client, settings.node)
            await client.catalog.deregister(settings.node)
            await client.request("DELETE", f"{HOSTS_PATH}/{segment(settings.node)}")
        except Forbidden as error:
            if not error.message.startswith("ACL not found"):  # revoked already
                raise
            if isinstance(settings, ServerSettings):
                await _check_is_no_peer(settings, client)
    return stranded


async def _invitations_only_to(client: RegistryClient, url: str) -> list[str]:
    """Return the ids of the valid invitations with no other server; none after an error."""
    rows: list[InvitationJson] = []
    with suppress(RaftregError):
        rows = (await client.request("GET", INVITATIONS_PATH)).json(list[InvitationJson])
    own = (url.removeprefix("https://"),)
    return [row.id for row in rows if row.status == "valid" and row.servers == own]


async def _check_is_no_peer(settings: ServerSettings, client: RegistryClient) -> None:
    """Check that a server whose token is gone has left Raft. Raises `Conflict`."""
    if join_host_port(settings.address, settings.raft_port) in await client.status.peers():
        raise Conflict(
            "the token of this server was revoked, but Raft still counts it: run `raftreg operator "
            f"raft remove {settings.node}` on another server"
        )


async def _other_servers(host: Host, settings: ProcessSettings) -> list[str]:
    """Return the URLs of the other servers, by the running process or else by its files."""
    stale, found = Read(consistency=Consistency.STALE), []
    async with host.client([settings.local_http]) as client:
        with suppress(RaftregError, TimeoutError):
            async with asyncio.timeout(_LOCAL_S):
                entries = await client.health.service(SERVER_SERVICE, read=stale)
            found = [entry.service.meta.get(HTTPS_META, "") for entry in entries]
    answered = bool(found)
    if not answered:  # all servers of `join` may have been replaced
        found = [url for url in saved_urls(Path(settings.data_dir)) if url.startswith("https:")]
    for address in () if answered else settings.join:
        name, port = split_host_port(address.rpartition("//")[2], settings.https_port)
        port = settings.https_port if host.is_server else port
        found.append(f"https://{join_host_port(name, port)}")
    others = [url for url in dict.fromkeys(found) if url and url != settings.public_https]
    if not others:
        raise Conflict(
            "this host knows no other server, and a cluster ends with its last one"
            if answered
            else "the process of this host does not answer, and only it knows the servers: start it"
        )
    return others[:ADDRESSES_MAX]


async def _leave_raft(client: RegistryClient, node: str) -> None:
    """Remove a server from Raft. Raises `Conflict` if the others would have no majority."""
    servers = (await client.operator.autopilot_health()).get("Servers", [])
    voters = [each for each in servers if each["Voter"] and each["Name"] != node]
    down = [each["Name"] for each in voters if each["SerfStatus"] != "alive"]
    for own in (each for each in servers if each["Name"] == node):
        if 2 * len(down) >= len(voters):
            raise Conflict(
                f"without {node} the cluster would have no majority: of "
                f"{counted(len(voters), 'other server')} it lacks {', '.join(down)}. Start or "
                "remove that server"
            )
        await client.operator.remove_peer(server_id=own["ID"])


async def _stop(host: Host, settings: ProcessSettings) -> None:
    """Stop the process for good. Raises `Conflict` if it goes on."""
    if host.layout.has_systemd:
        systemd.remove(host.role)
    own = settings.agent() if isinstance(settings, ServerSettings) else settings
    if not _is_used(own.data_dir):
        return
    async with host.client([settings.local_http]) as client:
        with suppress(RaftregError):  # the lock tells whether it has ended
            await client.agent.leave()
    with suppress(TimeoutError):
        async with asyncio.timeout(STOP_S):
            while _is_used(own.data_dir):  # noqa: ASYNC110 - a lock of another process
                await asyncio.sleep(_POLL_S)
            return
    raise Conflict(f"the {host.role.value} still runs: stop it, and run this command again")


def _is_used(data_dir: str) -> bool:
    """Return whether a process runs on a data directory."""
    try:
        with for_this_process(data_dir):
            return False
    except ConfigurationError:
        return True


def _move_aside(layout: Layout) -> Path:
    """Move data and settings into a new folder of the data directory, and delete the secrets."""
    make_directory_durably(layout.data)
    today = datetime.datetime.fromtimestamp(SystemClock().wall(), datetime.UTC)
    aside = Path(tempfile.mkdtemp(prefix=f"{LEFT}{today:%Y-%m-%d}-", dir=layout.data))
    for path in layout.present_data():
        path.rename(aside / path.name)
    sync_directory(aside)
    sync_directory(layout.data)
    # The settings go first: what is left then counts as a setup that has not finished.
    for path in (layout.config / name for name in (layout.claimed.files if layout.claimed else ())):
        if exists(path) and path.suffix in {".toml", ".pem"}:
            layout.write(aside / path.name, path.read_bytes(), PRIVATE)
        path.unlink(missing_ok=True)
    layout.delete_grants()
    layout.client_file.unlink()
    sync_directory(layout.config)
    return aside
