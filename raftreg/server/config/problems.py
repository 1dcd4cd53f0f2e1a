"""Stored configuration entries with a restriction that has no effect. Pure."""

from raftreg.core.access.rights import Level
from raftreg.core.config.entry_table import Key
from raftreg.mesh.remedies import command
from raftreg.model import ConfigEntry
from raftreg.problems import Found, Problem
from raftreg.schema.config.unapplied import named, restrictions
from raftreg.server.access.permissions import entry_permission
from raftreg.server.problems.rule import Moment


class IgnoredRestrictions:
    """Finds the entries that a new write would refuse. Each version is examined once."""

    def __init__(self) -> None:
        self._known: dict[Key, tuple[ConfigEntry, Problem | None]] = {}

    def problems(self, moment: Moment) -> Found:
        """Yield a problem for each such entry."""
        entries, known = moment.state.config, {}
        for key, entry in entries.items():
            found = self._known.get(key)
            if found is None or found[0] is not entry:
                found = entry, _problem(entry) if entries.body(*key) else None
            known[key] = found
            yield found[1]
        self._known = known


def _problem(entry: ConfigEntry) -> Problem | None:
    found = restrictions(entry.kind, named(entry))
    if not found:
        return None
    needed = entry_permission(entry.kind, entry.name, Level.READ)
    return Problem(
        "restriction_ignored",
        f"The {entry.kind} entry {entry.name!r} allows more than it names: {found[0]}.",
        f"Write it again without that field: `{command('config read', entry.kind, entry.name)}` "
        "shows it.",
        subject=f"entry {entry.kind}/{entry.name}",
        reads=((needed[0].value, needed[1]),) if needed else (),
    )
