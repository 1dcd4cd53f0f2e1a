"""`raftreg server --restore`, and the check that a cluster is lost before it is replaced."""

import os
from contextlib import suppress
from pathlib import Path

import structlog

from raftreg.config import RAFT_PORT_DEFAULT, AccessSettings, ServerSettings
from raftreg.config.authority import ROTATION, read_authority, store_authority, write_authority
from raftreg.core.access.commands import AclConfigure
from raftreg.core.access.records import Mode
from raftreg.core.apply import apply
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.core.state import State
from raftreg.errors import ConfigurationError, Conflict
from raftreg.raft.network.peers import Address
from raftreg.raft.network.probe import find_servers
from raftreg.runtime.clock import SystemClock
from raftreg.tls.own_certificates import OwnCertificates
from raftreg_cli.processes.founding import (
    directory_taken,
    found_cluster,
    has_cluster,
    losses,
    paused_joins,
    raft_directory,
    read_backup,
    restored_from,
)
from raftreg_cli.processes.replica_settings import replica_settings

_log = structlog.get_logger(__name__)


async def restore_once(settings: ServerSettings) -> None:
    """Found a cluster from the backup in `settings.restore`, unless an earlier start has done so.

    Raises:
        ConfigurationError: The data directory has other data; nothing was changed.
        RaftregError: The backup can't be used, or its cluster still works.
    """
    source = os.path.abspath(settings.restore)  # noqa: ASYNC240, PTH100 - links may change
    if has_cluster(settings.data_dir):
        if restored_from(settings.data_dir) != source:
            raise directory_taken(raft_directory(settings.data_dir))
        _log.warning("restore_skipped", reason="it was done before", remedy="remove --restore")
        return
    backup = read_backup(Path(source))
    if ROTATION in backup.authority and read_authority(settings.authority_dir):
        store_authority(settings.data_dir, backup.authority)  # as the rotation had done
    elif settings.authority_dir:
        write_authority(settings.authority_dir, backup.authority)
    await check_cluster_is_lost(settings, backup.state)
    _keep_enforcement(backup.state, settings.acl)
    found_cluster(settings, backup.state, source=source)
    _log.info("cluster_restored", backup=source, index=backup.state.index)
    _log.warning("later_changes_lost", detail=" ".join(losses(backup)))
    if lines := paused_joins(backup.state):
        _log.warning("datacenters_paused", remedy=" ".join(lines))


def _keep_enforcement(state: State, wanted: AccessSettings) -> None:
    """Make access control as strict as the settings ask: the backup may be from before that.

    If it is off in the backup, the leader turns it on by the settings.
    """
    saved = state.acl.settings
    if wanted.enabled and state.acl.is_on:
        command = AclConfigure(
            mode=saved.mode if wanted.enforce is False else Mode.ENFORCE,
            expected_mode=saved.mode,
            allow_by_default=saved.allow_by_default and wanted.default_policy == "allow",
        )
        apply(state, command, state.time_ms)


async def check_cluster_is_lost(
    settings: ServerSettings, successor: State, *, survivor: str = ""
) -> None:
    """Refuse a recovery while a cluster works at the former addresses or at those of `join`.

    The recovered cluster would stop its servers.

    Args:
        settings: Settings of this server.
        successor: First state of the recovered cluster.
        survivor: Id of this server, if it could simply be started.

    Raises:
        Conflict: A majority of a cluster answers, or a survivor lacks the key to ask its members.
        ConfigurationError: The key or the certificates of this server can't be read.
    """
    addresses: list[Address] = []
    for text in (*settings.join, *lineage_of(successor).addresses):
        with suppress(ConfigurationError):
            addresses.append(Address.parse(text, RAFT_PORT_DEFAULT))
    OwnCertificates(settings, SystemClock()).at_start()
    security = replica_settings(settings).security()
    found = await find_servers(security, addresses, counting=survivor)
    if survivor and found.refusing and not settings.raft_is_protected:
        raise Conflict(
            f"a server runs at {', '.join(map(str, found.refusing))}, but does not answer without "
            "the cluster's key or certificate; nothing was recovered. Its cluster may still work: "
            "give --config with the settings of this server, or stop that server"
        )
    if names := found.majority:
        step = "start this server as it is" if survivor else "let this server join it"
        raise Conflict(
            f"a cluster with {', '.join(names)} still has a majority, and a recovered one would "
            f"stop it for good; nothing was recovered. To keep that cluster, {step}. To replace "
            "it, stop its servers first"
        )
