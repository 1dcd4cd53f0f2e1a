"""Settings of a server's replica."""

from raftreg.config import ServerSettings
from raftreg.raft.node import Timing
from raftreg.raft.reads.catch_up import LAG_S_MAX
from raftreg.raft.settings import ReplicaSettings
from raftreg.raft.snapshots.compaction import CompactionLimits
from raftreg_cli.processes.founding import raft_directory


def replica_settings(settings: ServerSettings) -> ReplicaSettings:
    """Derive the settings of the replica from those of the server."""
    shortest_s, longest_s = settings.election_timeout_s
    # The ratios are those of the defaults: several heartbeats fit into the shortest timeout, and a
    # leader without contact steps down at about the time when the others elect a new one.
    timing = Timing(
        heartbeat_s=min(shortest_s / 5, LAG_S_MAX / 6),  # heartbeats keep followers current
        election_min_s=shortest_s,
        election_max_s=longest_s,
        fallback_s=shortest_s * 1.5,
    )
    return ReplicaSettings(
        name=settings.node,
        data_dir=str(raft_directory(settings.data_dir)),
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
