"""Finds the intentions that name a datacenter which is not joined. Pure."""

from collections.abc import Callable, Iterable, Iterator

from raftreg.core.config import intentions
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.config.entry_table import ConfigTable, Key
from raftreg.core.datacenters.directory import LOCAL, directory_of


def unknown_peers(
    entries: ConfigTable, keys: Iterable[Key], shows: Callable[[tuple[str, str]], bool]
) -> Iterator[str | None]:
    """Yield a warning or None for each written entry. A misspelled `Peer` would deny nothing.

    Args:
        entries: The entries after the write.
        keys: The written entries.
        shows: Returns whether the writer may read a resource.
    """
    directory = directory_of(entries)
    known = {"", LOCAL, directory.name, *directory.peers}
    for kind, name in keys:
        is_shown = kind == SERVICE_INTENTIONS and shows(("intention", name))
        rows = intentions.of_destination(entries, name) if is_shown else ()
        peer = ", ".join(sorted({each.peer for each in rows} - known))
        text = (
            f"In the intentions of {name}, the Peer {peer} matches no caller: no datacenter is "
            f"joined by that name. `{LOCAL}` means this datacenter."
        )
        yield text if peer else None
