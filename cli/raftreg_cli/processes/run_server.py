"""Process `raftreg server`: a server whose replica stores its log on disk."""

from __future__ import annotations

from pathlib import Path
from random import SystemRandom

import structlog

from raftreg.clock import SystemClock
from raftreg.config import ServerSettings, is_loopback
from raftreg.config.processes import ProcessSettings
from raftreg.durable import for_this_process
from raftreg.raft.api import Role
from raftreg.raft.compaction import CompactionLimits
from raftreg.raft.node import Timing
from raftreg.raft.replica import open_replica
from raftreg.raft.settings import ReplicaSettings
from raftreg.server.machine import RegistryMachine
from raftreg_agent.reloading import SettingsReloader
from raftreg_cli.processes.collector import ShortCollections
from raftreg_cli.processes.server_process import ServerParts, run_server_process

_log = structlog.get_logger(__name__)


async def run_server(settings: ServerSettings, *, reloader: SettingsReloader | None = None) -> None:
    """Run a server until SIGTERM, SIGINT, a request to leave, or a failure of its disk.

    Raises:
        RaftregError: The server could not start, or had to stop by itself.
    """
    clock, rng = SystemClock(), SystemRandom()
    _warn_when_open(settings)
    machine = RegistryMachine()
    replica = open_replica(replica_settings(settings), machine, clock, rng)
    parts = ServerParts(
        settings=settings,
        replica=replica,
        machine=machine,
        clock=clock,
        rng=rng,
        reload=replica.reload,
        reloader=reloader,
        failed=lambda: replica.failed,
    )
    collections = ShortCollections(clock.monotonic)

    def role_changed(role: Role, _: int) -> None:
        collections.leads = role is Role.LEADER

    def hold_level(new: ProcessSettings) -> None:
        assert isinstance(new, ServerSettings)
        replica.hold_level(new.feature_level_max)

    replica.on_role_change(role_changed)
    if reloader is not None:
        reloader.on(("feature_level_max",), hold_level)
    with for_this_process(settings.agent().data_dir), collections.installed():
        await run_server_process(parts)


def replica_settings(settings: ServerSettings) -> ReplicaSettings:
    """Derive the settings of the replica from those of the server."""
    shortest_s, longest_s = settings.election_timeout_s
    # The ratios are those of the defaults: several heartbeats fit into the shortest timeout, and a
    # leader without contact steps down at about the time when the others elect a new one.
    timing = Timing(
        heartbeat_s=shortest_s / 5,
        election_min_s=shortest_s,
        election_max_s=longest_s,
        fallback_s=shortest_s * 1.5,
    )
    return ReplicaSettings(
        name=settings.node,
        data_dir=str(Path(settings.data_dir) / "raft"),
        bind_host=settings.bind,
        bind_port=settings.raft_port,
        advertise_host=settings.advertise,
        http_address=settings.public_http,
        datacenter=settings.datacenter,
        bootstrap_expect=settings.bootstrap_expect,
        seeds=settings.join,
        encrypt_key_file=settings.encrypt_key_file,
        ca_file=settings.ca_file,
        cert_file=settings.cert_file,
        key_file=settings.key_file,
        level_max=settings.feature_level_max,
        timing=timing,
        limits=CompactionLimits(
            entries_max=settings.raft_snapshot_threshold,
            trailing_entries=settings.raft_trailing_logs,
        ),
    )


def _warn_when_open(settings: ServerSettings) -> None:
    """Log a warning if other hosts can reach the Raft port without a key or certificate."""
    if is_loopback(settings.bind) or settings.encrypt_key_file or settings.cert_file:
        return
    _log.warning(
        "raft_port_is_open_to_anybody",
        bind=settings.bind,
        port=settings.raft_port,
        consequence="whoever reaches this port can become a member and read and change everything",
        remedy="set encrypt_key_file, or ca_file, cert_file and key_file",
    )
