"""Logs with the checksums that a release has computed for them: the format, and the replay.

`record.py` runs this module with the sources of the release, and the tests run it with today's.
"""

import lzma
from collections.abc import Iterable
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from raftreg.core.results import Outcome, Refused, TxnResult
from raftreg.server.machine import RegistryMachine

SUFFIX: Final = ".msgpack.xz"
#: Cluster time between two entries.
STEP_MS: Final = 400
#: Snapshots have one form from this level on.
_SNAPSHOT_LEVEL: Final = 4
#: An owner of request ids that is no token.
_OWNER: Final = "00000000-0000-4000-8000-0000000000ff"

#: An encoded command, or a feature level to rise to.
type Entry = bytes | int


class Log(msgspec.Struct, frozen=True):
    """A log that begins with an empty state.

    Attributes:
        is_written: It is from `written.py`, and not generated.
        results, state: See `checksums`.
    """

    name: str
    is_written: bool
    entries: list[Entry]
    results: bytes
    state: bytes


def load(path: Path) -> list[Log]:
    """Read the logs of a release."""
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=list[Log])


def save(path: Path, logs: list[Log]) -> None:
    """Write the logs of a release."""
    path.write_bytes(lzma.compress(msgspec.msgpack.encode(logs), preset=9))


def checksums(entries: Iterable[Entry], restart_after: int | None = None) -> tuple[bytes, bytes]:
    """Replay a log, and return the checksums of its results and of its final snapshot.

    The snapshot's trailer is left out, since it also names the tables of later versions.

    Args:
        entries: The log.
        restart_after: Position of the entry after which a new machine starts from a snapshot.
    """
    machine, results = RegistryMachine(), sha256()
    for position, entry in enumerate(entries):
        if isinstance(entry, int):
            machine.raise_level(entry)
        else:
            outcome = _without_wording(machine.apply(entry, position * STEP_MS))
            results.update(machine.encode_result(outcome) + bytes([machine.has_ended(_OWNER)]))
        if position == restart_after:
            chunks, machine = machine.snapshot(), RegistryMachine()
            machine.restore(chunks)
    machine.raise_level(max(machine.state.level, _SNAPSHOT_LEVEL))
    *frames, _trailer = machine.snapshot()
    return results.digest()[:8], sha256(b"".join(frames)).digest()[:8]


def _without_wording(outcome: Outcome) -> Outcome:
    """Remove the error texts, which a later version may improve."""
    result = outcome.result
    if isinstance(result, Refused):
        result = Refused(result.code, "", result.http_status)
    elif isinstance(result, TxnResult):
        result = TxnResult(result.ok, result.results, tuple((at, "") for at, _ in result.errors))
    return Outcome(outcome.index, result)
