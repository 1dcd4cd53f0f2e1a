"""Names the files that an erasure does not reach, or has not reached yet."""

from collections.abc import Iterator, Sequence
from typing import Any

from raftreg.errors import RaftregError
from raftreg_cli.call import Call
from raftreg_cli.history import reading

_SAVED = "snapshots that you have saved"


async def note_copies(call: Call) -> None:
    """Print which files keep erased data. Without `operator` read, the servers are not named."""
    try:
        servers = (await call.client.operator.autopilot_health())["Servers"]
    except RaftregError:
        servers = None
    for line in copies(servers):
        reading.note(line)


def copies(servers: Sequence[dict[str, Any]] | None) -> Iterator[str]:
    """Yield sentences about the files, by the health of the servers; None if that is unknown."""

    def names(field: str, *, has: bool = True) -> str:
        return ", ".join(each["Name"] for each in servers or () if bool(each.get(field)) is has)

    kept = ["the servers' backups", "their files in DATA_DIR/undo"] if servers is None else []
    if found := names("Backup"):
        kept.append(f"the backups of {found}")
    if found := names("UndoFiles"):
        kept.append(f"DATA_DIR/undo of {found}")
    if found := names("Healthy", has=False):
        yield f"The files of {found} follow when that server is healthy again."
    if found := names("HistoryProblem"):
        yield f"The history of {found} follows when its problem has ended: see `raftreg status`."
    yield f"Copies may remain in {'; in '.join((*kept, _SAVED))}. Replace a leaked secret."
