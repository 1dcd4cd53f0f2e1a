"""Reads the changes before a moment from the history, and files each under the things it concerns.

A thing is a kind and a name, like the subject of a problem. `related` looks them up. Additional
kinds are "entries SERVICE" (`*`: all services), "caller SERVICE", "intention SOURCE SERVICE",
"rights SERVICE" and "outside". Changes that can't do harm, such as a new right, are left out.
"""

import re
from collections.abc import Iterator
from typing import Final

import msgspec

from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.changes import fold
from raftreg.core.config.entries import MESH, PROXY_DEFAULTS, SERVICE_INTENTIONS
from raftreg.core.config.entries import TERMINATING_GATEWAY as OUTSIDE
from raftreg.core.history.records import END, Part, Record, Stored
from raftreg.core.history.row_diff import Changed
from raftreg.schema.catalog.proxies import SIDECAR_SUFFIX
from raftreg.server.history.folder import Folder
from raftreg.server.history.table import Where, between

#: The slowest rules find a fault within this time after its cause.
RECENT_MS: Final = 90_000
#: A lost right may show only at the next start of a program.
LATE_MS: Final = 3_600_000
#: The server that has dated a change may be ahead of the leader.
SKEW_MS: Final = 1000
#: A program that stops fails its check first, and is deregistered within this time.
_STOP_MS: Final = 20_000
_RECORDS_MAX: Final = 1000
_BYTES_MAX: Final = 1 << 20
_QUOTED: Final = re.compile(r'"([^"\\]*)"')
_HARMLESS: Final = re.compile(r"Meta\b|description\b")
_OF_ACCESS: Final = ("token", "policy", "role", "acl", "auth-method", "binding-rule")

#: A record with its replaced row, and one of its differences; without a path for the whole record.
Filed = tuple[Record, bytes | None, Changed]


def recent_changes(
    since_ms: int, services: list[str], keys: list[str], folder: Folder
) -> dict[str, list[Filed]]:
    """Return the changes up to a time by thing, the newest first. Runs in the history's thread."""

    def read(part: Part, span_ms: int, sql: str, *names: str) -> list[Stored]:
        ends = since_ms - span_ms, since_ms + (_STOP_MS if part == "catalog" else SKEW_MS)
        where = between(*((folder.index_at(it), END) for it in ends))
        where &= Where(sql, (msgspec.json.encode(names).decode(),) if "?" in sql else ())
        file, size = folder.files[part], _BYTES_MAX if part == "catalog" else 0
        rows, _ = file.table.select(where, "by_place", "idx DESC, pos DESC", _RECORDS_MAX, size)
        withheld = file.head.missed_index
        return [(file.shown(it), row if it.index >= withheld else None) for it, row in rows]

    named = "name IN (SELECT value FROM json_each(?))"
    found: dict[str, list[Filed]] = {}
    replaced: set[tuple[str, str, str]] = set()
    for record, row in (
        *read("other", RECENT_MS, "name != char(0)"),
        *read("other", LATE_MS, "name = char(0)"),
        *read("catalog", RECENT_MS, named, "", *services),
        *(read("keys", RECENT_MS, named, *keys) if keys else ()),
    ):
        for each in [it for whole in record.differences for it in leaves(*whole)] or [("", "", "")]:
            field = record.kind, record.name, each[0]
            if not each[0] or not (field in replaced or _HARMLESS.match(each[0])):
                for thing in _things(record, each):
                    found.setdefault(fold(thing), []).append((record, row, each))
            replaced.add(field)  # its older changes no longer hold
    return found


def leaves(path: str, old: str, new: str) -> Iterator[Changed]:
    """Split a new or a deleted object into its fields. A named item of a list stays whole."""
    if (old and new) or path.endswith("]") or not (old or new).startswith('{"'):
        yield path, old, new
        return
    for name, each in msgspec.json.decode(old or new).items():
        text = msgspec.json.encode(each).decode()
        yield from leaves(f"{path}.{name}", old and text, new and text)


def _things(record: Record, difference: Changed) -> Iterator[str]:
    kind, name = record.kind, record.name
    if kind == "config":
        yield from _of_entry(record, *difference)
    elif kind in _OF_ACCESS:
        yield from _of_access(record, *difference)
    elif record.actor.cause:  # the servers have only drawn a conclusion
        return
    elif (kind in ("instance", "node") and record.born) or (
        kind == "check" and is_maintenance(name)
    ):
        service = fold(record.service).removesuffix(SIDECAR_SUFFIX)
        yield f"service {service}" if service else f"host {record.node}"
    elif kind in ("key", "datacenter", "invitation") and record.detail not in ("used", "held"):
        yield f"{kind} {name}"


def _of_entry(record: Record, path: str, old: str, new: str) -> Iterator[str]:
    kind, service = record.name.partition("/")[0], record.service
    yield f"entry {record.name}"
    if kind == SERVICE_INTENTIONS:
        if '"Action":"allow"' not in new:
            yield f"intention {path.removeprefix('Sources[').partition(']')[0]} {service}"
            yield f"intention  {service}"
    elif path.startswith("UpstreamConfig"):
        yield f"caller {service}"
    elif kind == OUTSIDE:
        yield from ["outside"] if "]." in path else ()
        yield from (f"entries {name}" for name in {*_QUOTED.findall(old + new)})
    elif path:
        yield f"entries {'*' if kind in (PROXY_DEFAULTS, MESH) else service}"


def _of_access(record: Record, path: str, old: str, new: str) -> Iterator[str]:
    kind, detail = record.kind, record.detail
    is_gain = new == '"write"' or (path and not old and "deny" not in new)
    if kind in ("auth-method", "binding-rule"):
        yield f"auth-method {detail.partition(':')[0] or record.name}"
    elif kind == "acl":
        yield "acl"
    elif record.action == "deleted" or not (is_gain or record.actor.cause):
        yield from (f"{kind} {record.name}", f"{kind} {detail}")
        if not detail.startswith("login "):  # such tokens come and go
            lost = {*_QUOTED.findall(path + old)} - {*_QUOTED.findall(new)}
            yield from (f"rights {name}" for name in lost)
