"""Process `raftreg server`: a server whose replica stores its log on disk."""

from collections.abc import Iterator
from pathlib import Path
from random import SystemRandom

from raftreg.config import ServerSettings
from raftreg.config.certificate_ends import certificate_problems
from raftreg.config.processes import ProcessSettings
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.problems import Problem
from raftreg.raft.network.problems import refused_peers
from raftreg.raft.replica import open_replica
from raftreg.runtime.clock import SystemClock
from raftreg.runtime.durable import for_this_process
from raftreg.server.cluster.metrics import RaftCertificateCollector
from raftreg.server.machine import RegistryMachine
from raftreg.tls.own_certificates import OwnCertificates
from raftreg_agent.process.reloading import SettingsReloader
from raftreg_cli.processes.collector import ShortCollections
from raftreg_cli.processes.founding import raft_directory
from raftreg_cli.processes.recovery import restore_once
from raftreg_cli.processes.replica_settings import replica_settings
from raftreg_cli.processes.server_process import ServerParts, run_server_process

__all__ = ["replica_settings", "run_server"]

_ROTATING = Problem(
    "ca_rotation_unfinished",
    "A rotation of the CAs is unfinished, so the old ones are still trusted.",
    "Run `sudo raftreg tls ca rotate`.",
    warning=True,
)


async def run_server(settings: ServerSettings, *, reloader: SettingsReloader | None = None) -> None:
    """Run a server until SIGTERM, SIGINT, a request to leave, or a failure of its disk.

    Raises:
        RaftregError: The server could not start, or had to stop by itself.
    """
    clock, rng = SystemClock(), SystemRandom()
    if settings.restore:
        await restore_once(settings)
    certificates = OwnCertificates(settings, clock)
    certificates.at_start()
    machine = RegistryMachine()
    replica = open_replica(
        replica_settings(settings), machine, clock, rng, lambda: lineage_of(machine.state)
    )

    def reload() -> None:
        certificates.issue()
        replica.reload()

    def problems() -> Iterator[Problem]:
        yield from certificate_problems("Raft", replica.certificate_ends(), clock.wall())
        yield from refused_peers(settings.node, replica.transport.refusals())
        if certificates.is_rotating:
            yield _ROTATING

    collections = ShortCollections(replica, settings.election_timeout_s[0], clock.monotonic)
    parts = ServerParts(
        settings=settings,
        replica=replica,
        machine=machine,
        clock=clock,
        rng=rng,
        history_dir=raft_directory(settings.data_dir) / "history",
        copies_dir=raft_directory(settings.data_dir) / "datacenters",
        undo_dir=Path(settings.data_dir) / "undo",
        reload=reload,
        renew_certificates=lambda: certificates.renew(replica.reload),
        problems=problems,
        collectors=[RaftCertificateCollector(replica.certificate_ends, clock)],
        start_checks=[_check_raft_files],
        data=[raft_directory(settings.data_dir)],
        loops={
            "own certificates": lambda: certificates.run(replica.reload),
            "garbage": lambda: collections.run(rng),
        },
        reloader=reloader,
        failed=lambda: replica.failed,
    )

    def hold_level(new: ProcessSettings) -> None:
        assert isinstance(new, ServerSettings)
        replica.hold_level(new.feature_level_max)

    if reloader is not None:
        reloader.on(("feature_level_max",), hold_level)
    with for_this_process(settings.agent().data_dir), collections.installed():
        await run_server_process(parts)


def _check_raft_files(settings: ProcessSettings) -> None:
    assert isinstance(settings, ServerSettings)
    replica_settings(settings).security()
