"""`raftreg operator recover`: makes a stopped server a cluster of one, with all that it holds."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import click

from raftreg import config
from raftreg.client.access.client_file import DIRECTORY, DIRECTORY_VARIABLE
from raftreg.config import ServerSettings
from raftreg.errors import ConfigurationError
from raftreg.raft import offline
from raftreg.raft.errors import DirectoryInUse
from raftreg.runtime.clock import SystemClock
from raftreg.tls.own_certificates import OwnCertificates
from raftreg.wording import counted
from raftreg_cli.call import with_output
from raftreg_cli.harms import confirm, harms
from raftreg_cli.output import Output, show
from raftreg_cli.processes import process
from raftreg_cli.processes.founding import has_cluster, paused_joins, raft_directory
from raftreg_cli.processes.recovery import check_cluster_is_lost
from raftreg_cli.processes.survivor import Survivor


@click.command()
@click.option(
    "--config",
    "config_file",
    type=click.Path(path_type=Path),
    envvar="RAFTREG_CONFIG",
    show_envvar=True,
    metavar="FILE",
    help="Settings file of the server.  [default: /etc/raftreg/server.toml]",
)
@click.option("--data-dir", metavar="DIR", help="Data directory, for a server without that file.")
@click.option(
    "--force",
    is_flag=True,
    help="Undo a mistaken recovery: outrank that cluster, also as a former cluster of one.",
)
@harms("loses writes, ends all sessions and shuts the other servers out")
@with_output
def recover(config_file: Path | None, data_dir: str | None, force: bool, output: Output) -> None:
    """Make this stopped server a cluster of one, after the quorum is permanently lost.

    The server keeps everything in its log. Writes that only the lost servers had are lost, and all
    sessions are invalidated. The other servers can then join only without their data.
    """
    settings = _settings(config_file, data_dir)
    directory = raft_directory(settings.data_dir)
    with contextlib.ExitStack() as stack:
        with _as_owner(directory):
            survivor = _open(stack, settings)
            OwnCertificates(settings, SystemClock()).at_start()  # or root would issue them below
        facts = {
            "node": survivor.server.name,
            "last_term": survivor.last_term,
            "last_index": survivor.last_index,
            "members": [member.name for member in survivor.members],
        }
        if survivor.is_cluster_of_one and not force:
            text = (
                f"{survivor.server.name} is a cluster of one already. Start it. If its agents have "
                "followed a mistaken recovery, add --force."
            )
            show(output, facts | {"recovered": False}, text)
            return
        state, own_id = survivor.become_successor(is_forced=force), survivor.id_if_usable
        process.run(check_cluster_is_lost(settings, state, survivor=own_id))
        click.echo(_plan(survivor), err=True)
        confirm(f"This would make {survivor.server.name} a cluster of one.")
        with _as_owner(directory):
            survivor.write()
    text = f"{survivor.server.name} is now a cluster of one. Start it, then let other servers join."
    facts |= {"recovered": True, "datacenters": sorted(state.datacenters)}
    show(output, facts, "\n".join((text, *paused_joins(state))))


def _settings(file: Path | None, data_dir: str | None) -> ServerSettings:
    """Load the server's settings: from the default file, unless file or directory are given."""
    if file is None and not data_dir and config.env_name("data_dir") not in os.environ:
        file = Path(os.environ.get(DIRECTORY_VARIABLE) or DIRECTORY, "server.toml")
        if not os.path.lexists(file):
            raise ConfigurationError(
                f"found no {file}: run this as root on the server, or give --config or --data-dir"
            )
    flags = {"data_dir": data_dir}
    return config.load(ServerSettings, flags=flags, env=os.environ, file=file, starts=False)


def _open(stack: contextlib.ExitStack, settings: ServerSettings) -> Survivor:
    """Lock the data directory until the stack ends, and read it."""
    directory = raft_directory(settings.data_dir)
    if not has_cluster(settings.data_dir):
        raise ConfigurationError(
            f"{directory} has no data of a cluster: run this on a server that has, or found a "
            "cluster from a backup with --restore"
        )
    try:
        return Survivor(stack.enter_context(offline.locked(directory)), settings)
    except DirectoryInUse:
        raise DirectoryInUse(f"a server runs on {directory}: stop it first") from None


def _plan(survivor: Survivor) -> str:
    """Describe what the server has, and what a recovery loses."""
    others = ", ".join(each.name for each in survivor.members if each.id != survivor.server.id)
    keys, sessions = counted(survivor.keys, "key"), counted(survivor.sessions, "session")
    lines = [
        f"{survivor.server.name} has the log up to index {survivor.last_index} of term "
        f"{survivor.last_term}, with {keys} and {sessions}. "
        f"The other members are: {others or 'none'}.",
        "Writes that only they had are lost. If several servers are left, recover only the one "
        "with the highest term, and among those with the highest index.",
        "All sessions end, and no lock is granted in the first minute. The mesh gets a new root.",
        "The other members stop for good when they return, and can join only without their data.",
    ]
    if (successor := survivor.successor) is not None:
        lines.append(
            f"The recovered cluster of {successor.name} at {successor.address} has replaced this "
            "one. It stops for good, too, and all that was written there is lost."
        )
    return "\n".join(lines)


@contextlib.contextmanager
def _as_owner(directory: Path) -> Iterator[None]:
    """Let root act as the owner of a directory in a block: the server must own the new files."""
    if os.geteuid() != 0 or not directory.exists():
        yield
        return
    found, group = directory.stat(), os.getegid()
    os.setegid(found.st_gid)
    os.seteuid(found.st_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
