"""Founds a cluster of one server from a given state, before that server starts."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from raftreg.config import ServerSettings, join_host_port
from raftreg.core.snapshots import decoding, encoding
from raftreg.core.snapshots.recovery import make_drill, make_successor, replace_mesh_root
from raftreg.core.state import State
from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg.raft import offline
from raftreg.raft.api import Server
from raftreg.runtime.clock import SystemClock, new_id
from raftreg.server.mesh.certificates import new_root
from raftreg.server.snapshots import archive
from raftreg.wording import duration_text
from raftreg_cli.output import printable

#: File in the Raft directory with the path of the backup from which it was founded.
_SOURCE_FILE = "restored-from"


@dataclass(frozen=True, kw_only=True)
class Backup:
    """A backup from which a cluster can be founded.

    Attributes:
        state: First state of the new cluster; see `recover_state`.
        authority: Files for `authority_dir` by name; empty if the backup has none.
        saved_s: Time of the backup, in seconds since the epoch.
    """

    state: State
    authority: dict[str, bytes] = field(repr=False)
    saved_s: float


def raft_directory(data_dir: str) -> Path:
    """Return the directory of a server's log and snapshots."""
    return Path(data_dir) / "raft"


def has_cluster(data_dir: str) -> bool:
    """Return whether a server's data directory has a cluster's data, or a server runs on it.

    Raises:
        DiskFailure: The directory can't be read.
    """
    return offline.belongs_to_cluster(raft_directory(data_dir))


def read_backup(path: Path, *, drill: bool = False) -> Backup:
    """Read a backup, and make its state that of a cluster which replaces the saved one.

    Its invitations are dropped, since they may have been used or revoked after the backup. The
    cluster of a `drill` replaces nothing; see `make_drill`.

    Raises:
        InvalidRequest: The file can't be read, is damaged, or is no backup that this version knows.
    """
    try:
        backup = archive.read_backup(path, decoding.restore)
    except OSError as error:
        raise InvalidRequest(f"can't read the backup {path}: {error.strerror}") from None
    if not (members := archive.members_in(backup.meta)):
        raise InvalidRequest(f"{path} does not list its servers: use another backup")
    backup.state.invitations.clear()
    if drill:
        make_drill(backup.state, cluster_id=new_id(), now_ms=int(SystemClock().wall() * 1000))
    else:
        recover_state(backup.state, members)
    return Backup(state=backup.state, authority=backup.authority, saved_s=backup.saved_s)


def recover_state(
    state: State, members: Mapping[str, str], *, is_forced: bool = False, root_grace_s: int = 0
) -> None:
    """Do as `make_successor`, and give the mesh a new root; see `replace_mesh_root`.

    The saved root cross-signs the new one, so peers that know only it accept new certificates.
    """
    now_s, mesh = SystemClock().wall(), state.connect
    now_ms = int(now_s * 1000)
    make_successor(state, members, recovery_id=new_id(), now_ms=now_ms, is_forced=is_forced)
    if (saved := mesh.active) is not None:
        root = new_root(
            mesh.cluster_id, now_s=now_s, ttl_s=mesh.root_ttl_s, bits=saved.key_bits, previous=saved
        )
        replace_mesh_root(state, root, now_s=int(now_s), grace_s=root_grace_s)


def losses(backup: Backup) -> list[str]:
    """Return lines about the age of a backup, and about the trust that its recovery changes."""
    age_s = SystemClock().wall() - backup.saved_s
    age = f"{duration_text(age_s)} old" if backup.saved_s > 0 and age_s >= 0 else "of unknown age"
    lines = [f"The backup is {age}. Tokens revoked and denies added since then are undone."]
    if backup.state.connect.active is not None:
        lines.append("The mesh has a new root. If you had imported your own, import it again.")
    return lines


def paused_joins(state: State) -> list[str]:
    """Return lines that name the datacenters which a recovered state trusts, and the next step."""
    lines = []
    for row in state.datacenters.values():
        policies = filter(None, map(state.acl.policies.get, row.terms.policies))
        lines.append(
            f"It trusts the datacenter {row.name}, which may call "
            f"{', '.join(row.terms.services) or 'nothing'}, and has the policies: "
            f"{', '.join(each.name for each in policies) or 'none'}."
        )
    step = (
        "Remove those that are no longer joined. When the hosts here have returned, run: sudo "
        "raftreg datacenter resume"
    )
    return [*map(printable, lines), step] if lines else []


def found_cluster(settings: ServerSettings, state: State, *, source: str = "") -> None:
    """Write the data of a cluster whose only member is this server.

    After a crash the directory has the whole cluster, or `has_cluster` is still False.

    Args:
        settings: Settings of the server.
        state: First state of the cluster, with its feature level.
        source: Later the result of `restored_from`.

    Raises:
        ConfigurationError: The directory has a cluster's data; nothing was changed.
        DiskFailure: It is in use, or can't be written.
    """
    directory = raft_directory(settings.data_dir)
    with offline.locked(directory) as disk:
        if offline.holds_cluster(disk):
            raise directory_taken(directory)
        disk.write_durably(_SOURCE_FILE, os.fsencode(source))
        offline.found(
            disk,
            as_member(settings, new_id()),
            level=state.level,
            index=state.index,
            time_ms=state.time_ms,
            chunks=encoding.snapshot(state),
        )


def restored_from(data_dir: str) -> str:
    """Return the path of the backup from which `--restore` has founded a directory; else ""."""
    try:
        return os.fsdecode((raft_directory(data_dir) / _SOURCE_FILE).read_bytes())
    except OSError:
        return ""


def as_member(settings: ServerSettings, server_id: str) -> Server:
    """Return the server with these settings as a member of a configuration."""
    address = join_host_port(settings.advertise or settings.bind, settings.raft_port)
    return Server(id=server_id, name=settings.node, address=address)


def directory_taken(directory: Path) -> ConfigurationError:
    """Create the refusal to found a cluster in a directory that has one."""
    return ConfigurationError(
        f"{directory} has the data of a cluster, or a server runs on it; nothing was changed. To "
        "keep these data, start the server without --restore, or use `raftreg operator recover` if "
        "its majority is lost. To drop them, stop the server and move that directory away"
    )
