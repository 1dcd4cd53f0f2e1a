"""In-memory part of the Raft log: the entries that compaction has not removed yet. No I/O.

Indexes are consecutive, so the position of an entry is its index minus `first_index`. For each
entry, the list also keeps the log sequence number (LSN) of the record that stores it. LSNs rise
with the index, because an entry that replaces another is written after all earlier ones.
"""

from bisect import bisect_right

#: (command, index, term), the shape that PySyncObj works with.
type Entry = tuple[bytes, int, int]
type ConfigEntry = tuple[int, bytes]

#: First byte of a configuration entry.
CONFIGURATION_BYTE = b"\x02"


class RetainedLog:
    """Log entries by index, with their total size and the configuration entries among them.

    `DurableJournal` changes it after it has appended the record of the change.

    Attributes:
        entries: Entries in order of index, without gaps.
        size_bytes: Sum of the sizes of the commands.
        config_entries: (index, command) of the configuration entries, in order.
        config_version: Incremented whenever `config_entries` changes.
    """

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.size_bytes = 0
        self.config_entries: list[ConfigEntry] = []
        self.config_version = 0
        self._lsns: list[int] = []

    @property
    def first_index(self) -> int:
        """Lowest index; 0 if the log is empty."""
        return self.entries[0][1] if self.entries else 0

    @property
    def last_index(self) -> int:
        """Highest index; 0 if the log is empty."""
        return self.entries[-1][1] if self.entries else 0

    @property
    def first_lsn(self) -> int:
        """LSN of the oldest record that is still needed; 0 if the log is empty."""
        return self._lsns[0] if self._lsns else 0

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`; None if it is not retained."""
        position = index - self.first_index
        if 0 <= position < len(self.entries):
            return self.entries[position][2]
        return None

    def durable_index(self, durable_lsn: int) -> int:
        """Return the highest index that is on disk with all entries before it.

        If there is none, the result is `first_index - 1`.
        """
        return self.first_index + bisect_right(self._lsns, durable_lsn) - 1

    def append(self, command: bytes, index: int, term: int, lsn: int) -> None:
        """Append an entry.

        Raises:
            ValueError: Its index does not follow the last one.
        """
        if self.entries and index != self.entries[-1][1] + 1:
            raise ValueError(f"entry {index} can't follow entry {self.last_index}")
        self.entries.append((command, index, term))
        self._lsns.append(lsn)
        self.size_bytes += len(command)
        if command.startswith(CONFIGURATION_BYTE):
            self.config_entries.append((index, command))
            self.config_version += 1

    def truncate_from(self, index: int) -> None:
        """Remove the entries at `index` and above."""
        position = max(index - self.first_index, 0)
        self.size_bytes -= sum(len(entry[0]) for entry in self.entries[position:])
        del self.entries[position:]
        del self._lsns[position:]
        self._keep_config([entry for entry in self.config_entries if entry[0] < index])

    def drop_below(self, index: int) -> None:
        """Remove the entries below `index`."""
        position = max(index - self.first_index, 0)
        self.size_bytes -= sum(len(entry[0]) for entry in self.entries[:position])
        del self.entries[:position]
        del self._lsns[:position]
        self._keep_config([entry for entry in self.config_entries if entry[0] >= index])

    def replace_through(self, index: int, command: bytes) -> None:
        """Give the entries up to `index` another command, which is no configuration."""
        for position, (former, at, term) in enumerate(
            self.entries[: max(index + 1 - self.first_index, 0)]
        ):
            self.entries[position] = (command, at, term)
            self.size_bytes += len(command) - len(former)
        self._keep_config([entry for entry in self.config_entries if entry[0] > index])

    def clear(self) -> None:
        """Remove everything."""
        self.entries.clear()
        self._lsns.clear()
        self.size_bytes = 0
        self.config_entries = []
        self.config_version += 1  # the snapshot that replaces the log has its own configuration

    def _keep_config(self, kept: list[ConfigEntry]) -> None:
        if len(kept) != len(self.config_entries):
            self.config_entries = kept
            self.config_version += 1
