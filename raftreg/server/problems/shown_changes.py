"""The changes before a problem for a reader, each with its way back. Pure."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from raftreg.core.history.records import Record
from raftreg.http.access.permissions import Authorization
from raftreg.mesh.remedies import command
from raftreg.model import OUTSIDE_NODE_PREFIX
from raftreg.problems.json import EarlierChangeJson
from raftreg.server.history.json import change_json
from raftreg.server.history.timeline import is_shown
from raftreg.server.problems.related import grant_of

_SERVICE: Final = re.compile(r'\{"name":"([^"\\]*)"')


def shown_changes(records: Iterable[Record], access: Authorization) -> Iterator[EarlierChangeJson]:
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
                undo=_undo(record),
            )


def _line(path: str, old: str, new: str) -> str:
    return f"{path} {old} -> {new}" if old and new else f"{'-' if old else '+'} {path} {old or new}"


def _undo(record: Record) -> str:
    """Return the way back; "" if no command takes it, and the values have to."""
    kind, (user, host) = record.kind, grant_of(record)
    if kind == "config":
        key = record.name.split("/", 1)
        if record.action == "created":
            return f"`{command('config delete', *key)}`"
        return f"`{command('config restore', *key, str(record.index - 1))}`"
    if kind == "key":
        return f"`{command('kv undo', str(record.index))}`"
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
