"""`python -m jepsen_like.figures.stubborn server …`: a server that keeps leading when cut off.

A normal leader steps down after 0.6 s without a majority, and has one batch in progress at a time,
so it can't collect ten thousand divergent entries. For the figure `divergent` both rules are
switched off: the leader keeps leading for minutes, and every write becomes a log entry of its own
at once. The figure measures the time after the partition, when only unchanged code runs.
"""

import functools
from typing import Final

import msgspec

from raftreg.config import ServerSettings
from raftreg.raft import node, proposals
from raftreg.raft.settings import ReplicaSettings
from raftreg_cli import main
from raftreg_cli.processes import run_server

LEADS_S: Final = 600.0
IN_FLIGHT_MAX: Final = 100_000


def alter() -> None:
    """Switch off both rules in this process."""
    shipped = run_server.replica_settings

    def patient(settings: ServerSettings) -> ReplicaSettings:
        made = shipped(settings)
        timing = msgspec.structs.replace(made.timing, fallback_s=LEADS_S)
        return msgspec.structs.replace(made, timing=timing)

    setattr(run_server, "replica_settings", patient)  # noqa: B010 - mypy rejects an assignment
    setattr(proposals, "BATCH_PROPOSALS_MAX", 1)  # noqa: B010
    queue = functools.partial(proposals.ProposalQueue, in_flight_max=IN_FLIGHT_MAX)
    setattr(node, "ProposalQueue", queue)  # noqa: B010


if __name__ == "__main__":
    alter()
    main.main()
