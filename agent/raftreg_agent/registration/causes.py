"""Causes of the changes that the registry does not have yet, for its history. Pure.

`LocalState` records each change of a row. A change without a known cause, such as the result of a
probe, is recorded too: the cause of an earlier change must not be sent with it.
"""

from collections.abc import Container, Iterator
from contextlib import contextmanager
from typing import Final

from raftreg.core.commands import NodeSync
from raftreg.schema.catalog.node_sync import RowCause, check_key, service_key

UNKNOWN: Final = RowCause()
REQUEST: Final = RowCause(cause="request")
DEFINITION_FILE: Final = RowCause(cause="definition file")
TIMEOUT: Final = RowCause(cause="timeout")
CLOSED_PORT: Final = RowCause(cause="closed port")
PROGRAM_ENDED: Final = RowCause(cause="program ended")
ANTI_ENTROPY: Final = RowCause(cause="anti-entropy")
#: Changes of further rows are sent without a cause.
CAUSES_MAX: Final = 16_384


class RowCauses:
    """The cause of the last change of each row, by `service_key` or `check_key`.

    Attributes:
        is_repairing: The registry has other rows than it has acknowledged. Anti-entropy is then the
            cause for all rows that did not change on this host.
    """

    def __init__(self) -> None:
        self.is_repairing = False
        self._is_complete = True
        self._current = UNKNOWN
        self._pending: dict[str, RowCause] = {}
        #: Rows of the last sync that have not changed since.
        self._sent: set[str] = set()

    @contextmanager
    def by(self, cause: RowCause) -> Iterator[None]:
        """Set the cause of the changes in a block. The block must not await."""
        outer, self._current = self._current, cause
        try:
            yield
        finally:
            self._current = outer

    def record(self, key: str, cause: RowCause | None = None) -> None:
        """Record a change of a row. The default cause is that of the surrounding `by`."""
        self._sent.discard(key)
        if key in self._pending or len(self._pending) < CAUSES_MAX:
            self._pending[key] = cause or self._current
        else:
            self._is_complete = False

    def amend(self, key: str) -> None:
        """Record a change that keeps a part of the row. Two different causes give `UNKNOWN`."""
        is_mixed = self._pending.get(key, self._current) != self._current
        self.record(key, UNKNOWN if is_mixed else None)

    def send(self, sync: NodeSync) -> dict[str, RowCause]:
        """Return `NodeSyncRequest.causes` for a sync, and remember its rows for `acknowledged`."""
        named = {
            *map(service_key, (*(row.id for row in sync.services), *sync.remove_services)),
            *map(check_key, (*(row.check_id for row in sync.checks), *sync.remove_checks)),
        }
        # A full sync removes rows without naming them.
        self._sent = set(self._pending) if sync.full else self._pending.keys() & named
        causes = {key: self._pending[key] for key in sorted(self._sent)}
        if self.is_repairing and self._is_complete:
            causes[""] = ANTI_ENTROPY
        return causes if any(cause != UNKNOWN for cause in causes.values()) else {}

    def acknowledged(self, refused: Container[str]) -> None:
        """Forget the causes of the last sync. Refused rows keep theirs for a retry."""
        for key in self._sent:
            if key not in refused:
                del self._pending[key]
        self._sent.clear()

    def settled(self, refused: Container[str]) -> None:
        """Forget the causes of changes that needed no sync, once nothing is left to send."""
        self._sent = set(self._pending)
        self.acknowledged(refused)
        self.is_repairing, self._is_complete = False, True
