"""Writes of single intentions, stored as sources of service-intentions entries.

This is Consul's older API, which names intentions by id. Both APIs write the same entries, and
there is one intention for each source, peer and destination. An intention with an id has no peer.
"""

from typing import Any

from raftreg.core.changes import Changes
from raftreg.core.commands import IntentionDelete, IntentionSet
from raftreg.core.config import entry_writes, intentions
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.config.entries.access import SOURCES_MAX
from raftreg.core.config.entry_history import Stamp
from raftreg.core.config.intentions import Intention
from raftreg.core.config.source_index import with_sources
from raftreg.core.results import Refused, quoted
from raftreg.core.state import State
from raftreg.durations import timestamp
from raftreg.model import ConfigEntry

NOT_FOUND = Refused("not_found", "Intention not found", 404)


def write(state: State, command: IntentionSet, changes: Changes) -> bool | Refused:
    """Create or replace an intention.

    An update by id may also change its source. A write by id is refused if the id is unknown (for
    an update) or in use (otherwise), or if the pair of services has another intention.
    """
    table = state.config
    known = intentions.by_id(table, command.id) if command.id else None
    existing = intentions.exact(table, command.source, command.destination, command.peer)
    refused = _conflict(command, known, existing)
    if refused is not None:
        return refused
    replaced = command.source if known is None else known.source
    entry = _entry(state, command.destination)
    sources = _others(state, entry, replaced, command.peer)
    if len(sources) >= SOURCES_MAX:
        return Refused("too_many", f"a service may have at most {SOURCES_MAX} intentions", 413)
    # Commands in old logs have no stamp.
    stamp = command.stamp if command.stamp.written_ms else Stamp(written_ms=command.written_ms)
    return _put(state, entry, sources, [_source(command, known)], stamp, changes)


def delete(state: State, command: IntentionDelete, changes: Changes) -> bool | Refused:
    """Delete an intention; False if there is none.

    The entry is deleted with the last intention of its destination.
    """
    if command.id:
        found = intentions.by_id(state.config, command.id)
    else:
        found = intentions.exact(state.config, command.source, command.destination, command.peer)
    if found is None:
        return False
    entry = _entry(state, found.destination)
    sources = _others(state, entry, found.source, found.peer)
    if sources:
        return _put(state, entry, sources, [], command.stamp, changes)
    return entry_writes.remove(state, entry, command.stamp, changes)


def _others(state: State, entry: ConfigEntry, name: str, peer: str) -> list[dict[str, Any]]:
    """Return the sources of an entry, except that with this name and peer."""
    sources = list(entry.body.get("Sources", ()))
    for each in state.config.sources.named(name).get(entry.name, ()):
        if (each.get("Name"), intentions.peer_of(each)) == (name, peer):
            sources.remove(each)
    return sources


def _conflict(
    command: IntentionSet, known: Intention | None, existing: Intention | None
) -> Refused | None:
    """Refuse a second intention for a pair, and an id that is in use or unknown."""
    if command.update:
        if known is None:
            return NOT_FOUND
        if known.destination != command.destination:
            text = "Cannot modify DestinationName for an intention once it exists"
            return Refused("invalid_request", text, 400)
    elif known is not None:
        return Refused("duplicate", f"intention {quoted(command.id)} exists already", 400)
    if command.id and existing is not None and existing.id != command.id:
        text = f"duplicate intention found: {existing.source} => {existing.destination}"
        return Refused("duplicate", text, 400)
    return None


def _source(command: IntentionSet, known: Intention | None) -> dict[str, Any]:
    """Return an intention as a source of its entry. An update by id keeps the creation time."""
    source: dict[str, Any] = {"Name": command.source}
    if command.peer:
        source["Peer"] = command.peer
    if command.action:
        source["Action"] = command.action
    if command.permissions:
        source["Permissions"] = list(command.permissions)
    if command.description:
        source["Description"] = command.description
    if command.id:
        now = timestamp(command.written_ms)
        source |= {
            "LegacyID": command.id,
            "LegacyMeta": command.meta,
            "LegacyCreateTime": now if known is None else known.created,
            "LegacyUpdateTime": now,
        }
    return source


def _entry(state: State, destination: str) -> ConfigEntry:
    """Return the entry of a destination; a new one if there is none that is valid."""
    if state.config.body(SERVICE_INTENTIONS, destination) is not None:
        return state.config[SERVICE_INTENTIONS, destination]
    return ConfigEntry(kind=SERVICE_INTENTIONS, name=destination, body={})


def _put(
    state: State,
    entry: ConfigEntry,
    kept: list[dict[str, Any]],
    added: list[dict[str, Any]],
    stamp: Stamp,
    changes: Changes,
) -> bool | Refused:
    """Validate and write an entry with some of its sources, and new ones."""
    if entry.name not in state.config.sources.validated:
        kept, added = [], kept + added
    written = intentions.normalised(with_sources(entry, added), keeps_ids=True, behind=kept)
    refused = entry_writes.write_refusal(state, written)
    return refused or entry_writes.put(state, written, stamp, changes)
