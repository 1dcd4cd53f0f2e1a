"""The table of prepared queries, with indexes by name, prefix and session.

Names are compared without letter case, as in DNS (RFC 4343).
"""

from collections import Counter
from collections.abc import Iterable

from raftreg.core.limits.sizes import size_of
from raftreg.model import PreparedQuery


class PreparedQueryTable:
    """Prepared queries.

    `raftreg.core.prepared_queries.operations` checks the writes.

    Attributes:
        rows: Queries by id, in order of creation.
        changed: Index of the last write or deletion.
        deleted: Index of the last deletion.
        size_bytes: Size of all rows (`raftreg.core.limits.sizes`).
    """

    def __init__(self) -> None:
        self.rows: dict[str, PreparedQuery] = {}
        self.changed = 0
        self.deleted = 0
        self.size_bytes = 0
        self._named: dict[str, str] = {}
        self._templates: dict[str, str] = {}
        #: Number of templates by the length of their name.
        self._template_lengths: Counter[int] = Counter()
        self._of_session: dict[str, set[str]] = {}

    def load(self, rows: Iterable[PreparedQuery], *, changed: int, deleted: int) -> None:
        """Fill an empty table.

        Raises:
            ValueError: Two queries have the same name.
        """
        for row in rows:
            if self.holder(row) not in (None, row.id):
                raise ValueError(f"two prepared queries are called {row.name!r}")
            self.put(row)
        self.changed, self.deleted = changed, deleted

    def put(self, row: PreparedQuery) -> None:
        """Write a query; replaces the one with the same id."""
        old = self.rows.get(row.id)
        if old is not None:
            self._forget(old)
        self.rows[row.id] = row
        self.size_bytes += size_of(row)
        folded = row.name.lower()
        if row.name:
            self._named[folded] = row.id
        if row.template.type:
            self._templates[folded] = row.id
            self._template_lengths[len(folded)] += 1
        if row.session:
            self._of_session.setdefault(row.session, set()).add(row.id)

    def remove(self, query_id: str) -> None:
        """Delete an existing query."""
        self._forget(self.rows.pop(query_id))

    def _forget(self, row: PreparedQuery) -> None:
        """Remove a query from the size, and from the indexes by name, prefix and session."""
        self.size_bytes -= size_of(row)
        folded = row.name.lower()
        if row.name:
            del self._named[folded]
        if row.template.type:
            del self._templates[folded]
            self._template_lengths -= Counter([len(folded)])
        if row.session:
            ids = self._of_session[row.session]
            ids.discard(row.id)
            if not ids:
                del self._of_session[row.session]

    def holder(self, row: PreparedQuery) -> str | None:
        """Return the id of the query that already uses this one's name; None if the name is free.

        Of the templates, one may have an empty name. It matches every name.
        """
        if row.name:
            return self._named.get(row.name.lower())
        return self._templates.get("") if row.template.type else None

    def of_session(self, session_id: str) -> list[str]:
        """Return the ids of the queries that belong to a session, sorted."""
        return sorted(self._of_session.get(session_id, ()))

    def named(self, name: str) -> PreparedQuery | None:
        """Return the query with this name, else the template with the longest matching prefix.

        None if there is neither.
        """
        folded = name.lower()
        query_id = self._named.get(folded)
        for length in sorted(self._template_lengths, reverse=True) if query_id is None else ():
            query_id = query_id or self._templates.get(folded[:length])
        return None if query_id is None else self.rows[query_id]
