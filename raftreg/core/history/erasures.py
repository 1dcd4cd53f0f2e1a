"""What one server knows of erasures beyond the replicated list, and which records they name."""

import re
from collections import deque
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from raftreg.core.changes import Cause
from raftreg.core.history.records import Part, Record
from raftreg.core.history.rules import ALL_KEYS, Erasure, HistoryRules, catalog_key
from raftreg.core.kv.key_ranges import key_range, prefix_range

BACKLOG_BYTES_MAX: Final = 32 << 20
_ERASURE_BYTES: Final = 400
#: The first output or reason in a text from `why.check_text`, and all that follows.
_OUTPUT: Final = re.compile(r'(?s)(check ".*?" (?:failed|is (?:still )?\w+):|maintenance(?= ")).*')


class Backlog:
    """The erasures that a server has applied to its state, but not yet to its files."""

    def __init__(self) -> None:
        self._keys, self._catalog = _Pending(), _Pending()

    def observe(self, rules: HistoryRules) -> None:
        """Add the new erasures of the state's rules."""
        self._keys.observe(rules)
        if isinstance(rules.catalog, HistoryRules):
            self._catalog.observe(rules.catalog)

    def forget(self, done: HistoryRules) -> None:
        """Drop the erasures up to the newest ones of these rules."""
        self._keys.forget(done.erased_index)
        self._catalog.forget(done.of("catalog").erased_index)

    def rules(self) -> HistoryRules:
        """Return the last observed rules, with lists that reach back as far as possible."""
        return replace(self._keys.rules(), catalog=self._catalog.rules())


class _Pending:
    """The backlog of one list of erasures."""

    def __init__(self) -> None:
        self._rules = HistoryRules()
        #: All erasures after the index `_since`.
        self._erasures = deque[Erasure]()
        self._since = self._size_bytes = 0

    def observe(self, rules: HistoryRules) -> None:
        """Add the new erasures of the state's rules. A snapshot may have skipped some."""
        if rules is self._rules:
            return
        seen, self._rules = self._rules.erased_index, rules
        if rules.dropped_index > seen:
            self.forget(rules.dropped_index)
        for each in rules.after(seen):
            self._erasures.append(each)
            self._size_bytes += _size_bytes(each)
        while self._size_bytes > BACKLOG_BYTES_MAX:
            self.forget(self._erasures[0].index)

    def forget(self, index: int) -> None:
        """Drop the erasures up to an index."""
        self._since = max(self._since, index)
        while self._erasures and self._erasures[0].index <= index:
            self._size_bytes -= _size_bytes(self._erasures.popleft())

    def rules(self) -> HistoryRules:
        """Return the last observed rules, with a list that reaches back as far as possible."""
        rules = self._rules
        if self._since >= rules.dropped_index:
            return rules
        return replace(rules, erasures=tuple(self._erasures), dropped_index=self._since)


def _size_bytes(erasure: Erasure) -> int:
    return len(erasure.keys[0].encode()) + _ERASURE_BYTES


class Erased:
    """The records whose values some erasures name. The erasures must be in order."""

    def __init__(self, erasures: Iterable[Erasure]) -> None:
        self._keys: dict[str, int] = {}
        self._prefixes: dict[str, int] = {}
        for each in erasures:
            name = each.keys[0]
            (self._keys if each.keys == key_range(name) else self._prefixes)[name] = each.index
        self._lengths = set(map(len, self._prefixes))

    def __contains__(self, record: Record) -> bool:
        name, index = record.name, record.index
        if record.kind in ("node", "instance", "check"):
            name = catalog_key(
                "service" if record.service else "node", record.service or record.node
            )
        elif record.kind != "key":
            return False
        return index < self._keys.get(name, 0) or any(
            index < self._prefixes.get(name[:length], 0) for length in self._lengths
        )


def without_outputs(record: Record) -> Record:
    """Return a record without the outputs of checks, and without reasons for maintenance."""
    if record.kind == "check":
        return replace(record, detail=_OUTPUT.sub(r"\1 (erased)", record.detail))
    if record.kind == "instance" and record.cause:
        return replace(record, cause=Cause(_OUTPUT.sub(r"\1 (erased)", record.cause.text)))
    return record


def erasure_of(record: Record, part: Part) -> Erasure | None:
    """Return the erasure for a part that a record describes; None for any other record."""
    if part == "catalog":
        keys = key_range(catalog_key(record.detail, record.name))
        return Erasure(record.index, keys) if record.kind == "catalog-erasure" else None
    if record.kind == "erasure":
        return Erasure(record.index, (prefix_range if record.detail else key_range)(record.name))
    is_off = record.kind == "history" and record.detail == "off"
    return Erasure(record.index, ALL_KEYS) if is_off else None
