"""The changes before a problem for a reader, each with its way back. Pure."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from raftreg.core.history.records import Record
from raftreg.core.state import State
from raftreg.http.access.permissions import Authorization
from raftreg.mesh.remedies import command
from raftreg.model import OUTSIDE_NODE_PREFIX
from raftreg.problems.json import EarlierChangeJson
from raftreg.server.history.json import change_json
from raftreg.server.history.timeline import is_shown
from raftreg.server.problems.related import grant_of

_SERVICE: Final = re.compile(r'\{"name":"([^"\\]*)"')


def shown_changes(
    records: Iterable[Record], access: Authorization, state: State
) -> Iterator[EarlierChangeJson]:
    """Yield the changes that the timeline shows to a caller. Values need the right to the row."""
    access = access.anew()  # a hidden change is no denial
    for record in records:
        if is_shown(record, access.for_timeline()):
            row = change_json(replace(record, differences=()), access)  # values may be cut
            lines = [_line(*each) for each in record.differences] + ["…"] * record.is_cut
            yield EarlierChangeJson(
                index=record.index,
                time=row["Time"],
                text=row["Text"],
                by=row["By"]["Text"] if row["By"] else "",
                values=tuple(lines) if is_shown(record, access) else (),
                undo=_undo(record, state),
            )


def _line(path: str, old: str, new: str) -> str:
    return f"{path} {old} -> {new}" if old and new else f"{'-' if old else '+'} {path} {old or new}"


def _undo(record: Record, state: State) -> str:
    """Return the way back; "" if no command takes it without undoing a later change."""
    kind, (user, host) = record.kind, grant_of(record)
    if kind == "config":
        return _undo_entry(record, state)
    if kind == "key":  # the command skips keys that have changed since
        return f"`{command('kv undo', str(record.index))}`"
    find = state.catalog.check if kind == "check" else state.catalog.service
    row = find(record.node, record.name) or state.acl.policies.get(record.name)
    if row and row.modify_index > record.index:
        return ""
    if kind == "check":
        instance = record.name.partition(":")[2]
        options = {"node": [record.node], "service": [instance] * bool(instance)}
        return f"`{command('maint --disable', **options)}`"
    if kind == "instance" and record.node == OUTSIDE_NODE_PREFIX + record.service:
        return f"`{command('external add', record.service, 'URL')}`"
    lost = (old for path, old, _ in record.differences if "service_identities" in path)
    if user and (services := _SERVICE.findall("".join(lost))):
        return f"`sudo {command('grant create', *services, user=[user])}` on {host}"
    if kind == "policy":
        verb = "create" if record.action == "deleted" else "update"
        link = ", and link it to its tokens again" * (record.action == "deleted")
        return f"`sudo {command(f'acl policy {verb}', record.detail)} --rules @FILE`{link}"
    return ""


def _undo_entry(record: Record, state: State) -> str:
    """Return a command that fails once the entry changes again: it may be pasted much later."""
    key = record.name.partition("/")[0], record.service
    entry = state.config.get(key)
    versions = state.config_history.versions(key, entry)
    if max([entry.modify_index if entry else 0, *(it.revision for it in versions)]) > record.index:
        return f"edit the entry, which has changed again: `{command('config history', *key)}`"
    cas = [str(0 if record.action == "deleted" else record.index)]
    if record.action == "created":
        return f"`{command('config delete', *key, cas=cas)}`"
    return f"`{command('config restore', *key, str(record.index - 1), cas=cas)}`"
