"""The table of sessions, with indexes by node and by check."""

from collections.abc import Iterator

from raftreg.core.limits.sizes import size_of
from raftreg.model import Session


class SessionTable(dict[str, Session]):
    """Sessions by id, in order of creation. Only `add` and `remove` change it.

    Attributes:
        locks: Number of keys that the sessions of a node hold, for each node that has any.
        of_node: Ids of the sessions of each node that has any.
        of_check: Ids of the sessions that depend on a check, by node and check id.
        size_bytes: Size of all rows (`raftreg.core.limits.sizes`).
    """

    def __init__(self) -> None:
        super().__init__()
        self.locks: dict[str, int] = {}
        self.of_node: dict[str, set[str]] = {}
        self.of_check: dict[tuple[str, str], set[str]] = {}
        self.size_bytes = 0

    def add(self, session: Session, locks: int) -> None:
        """Add a session whose id is new, with the number of keys that it holds."""
        self[session.id] = session
        self.count_locks(session.id, locks)
        self.size_bytes += size_of(session)
        self.of_node.setdefault(session.node, set()).add(session.id)
        for key in _checks(session):
            self.of_check.setdefault(key, set()).add(session.id)

    def remove(self, session: Session, locks: int) -> None:
        """Remove a stored session, with the number of keys that it still holds."""
        self.count_locks(session.id, -locks)
        del self[session.id]
        self.size_bytes -= size_of(session)
        _unlink(self.of_node, session.node, session.id)
        for key in _checks(session):
            _unlink(self.of_check, key, session.id)

    def count_locks(self, session_id: str, by: int) -> None:
        """Change the number of a session's locks. Those of an ended one no longer count."""
        session = self.get(session_id)
        if session is not None and (count := self.locks.pop(session.node, 0) + by):
            self.locks[session.node] = count


def _checks(session: Session) -> Iterator[tuple[str, str]]:
    """Iterate over the keys of the checks that a session depends on, without duplicates."""
    return ((session.node, each) for each in {*session.node_checks, *session.service_checks})


def _unlink[K](index: dict[K, set[str]], key: K, session_id: str) -> None:
    ids = index[key]
    ids.remove(session_id)
    if not ids:
        del index[key]
