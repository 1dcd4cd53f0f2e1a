"""Old and new values of a changed row of access control or configuration, for its record.

All fields of a row are compared, so a new field needs no code here. **No value of the type `bytes`
is recorded**: hashes of secrets have that type, and `_fields` gives it to secrets that are text.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec import UNSET

from raftreg.core.access.invitations import Invitation
from raftreg.core.access.records import AclPolicy
from raftreg.core.access.rights import UNNAMED
from raftreg.core.access.rules import parse_rules
from raftreg.core.changes import Note, fold
from raftreg.core.config.entry_diff import differences
from raftreg.core.config.entry_history import HIDDEN_SECRET, SECRETS
from raftreg.core.login.records import REVIEWER, AuthMethod
from raftreg.durations import timestamp
from raftreg.errors import InvalidRequest
from raftreg.model import ConfigEntry

#: Characters of a path or a value, and of all differences of a record.
VALUE_CHARS_MAX: Final = 500
RECORD_CHARS_MAX: Final = 4000
#: A record tells these fields by its name, index and time.
_KNOWN: Final = ("accessor", "id", "create_index", "modify_index", "revision", "created_ms")
#: The summary of a record names a new or a deleted row.
_NAMES: Final = ("name", "description", "origin")

#: A path, and the old and the new value as JSON; "" for a missing value.
Changed = tuple[str, str, str]


def diff_of(note: Note) -> tuple[tuple[Changed, ...], bool] | None:
    """Return the differences between the rows of a note, and whether a limit has cut them.

    None means that the write has changed nothing. A change of comments in rules has no difference.
    """
    old, new = map(_fields, note.rows)
    if all(note.rows) and old == new:
        return None
    for row, fields in zip(note.rows, (old, new), strict=True):
        if isinstance(row, AclPolicy):
            fields.update(_rules(fields.pop("rules", "")))
    found: list[Changed] = []
    chars, is_cut = 0, False
    for path, *values in differences(old, new):
        if not all(note.rows) and (path in _NAMES or bytes in map(type, values)):
            continue
        if chars > RECORD_CHARS_MAX:
            return tuple(found), True
        texts = ["" if each is UNSET else _json(_shown(each, note.names)) for each in values]
        is_cut |= max(map(len, (path, *texts))) > VALUE_CHARS_MAX
        before, after = (each if _cut(each) == each else _json(_cut(each)) for each in texts)
        found.append((_cut(path), before, after))
        chars += sum(map(len, found[-1]))
    return tuple(found), is_cut


def _fields(row: object) -> dict[str, Any]:
    """Return the fields of a row that are not at their defaults; those of None are empty."""
    if isinstance(row, ConfigEntry):
        secrets = SECRETS.get(row.kind, ())
        return row.body | {key: _json(row.body[key]).encode() for key in secrets if key in row.body}
    fields = msgspec.to_builtins(row or {}, builtin_types=(bytes,))
    if isinstance(row, AuthMethod):
        for key, value in msgspec.json.decode(fields.pop("config")).items():
            fields[f"config.{key}"] = (
                _json(value).encode() if fold(key) == fold(REVIEWER) else value
            )
    if isinstance(row, Invitation) and row.user and not (row.read_only or row.person.grants):
        fields["admin"] = True
    if fields.get("expires_ms"):
        fields["expires"] = timestamp(fields.pop("expires_ms"))
    return {name: value for name, value in fields.items() if name not in _KNOWN and value != {}}


def _rules(text: str) -> dict[str, str]:
    """Return the levels by rule, such as `key_prefix "app/"`; invalid rules as their text."""
    try:
        rules = parse_rules(text)
    except InvalidRequest:
        return {"rules": text}
    levels: dict[str, set[str]] = {}
    for rule in (each for each in rules if not each.is_weak):
        name = (
            "" if rule.resource in UNNAMED else f"{'_prefix' * rule.is_prefix} {_json(rule.name)}"
        )
        levels.setdefault(rule.resource.value + name, set()).add(rule.level.name.lower())
    return {rule: ", ".join(sorted(each)) for rule, each in levels.items()}


def _shown(value: Any, names: Mapping[str, str]) -> Any:
    """Return a value without bytes, and with names in place of the ids of linked rows."""
    match value:
        case bytes():
            return HIDDEN_SECRET
        case dict():
            return {key: _shown(each, names) for key, each in value.items()}
        case list() | tuple():
            return [_shown(each, names) for each in value]
        case _:
            return names.get(value, value)


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()


def _cut(text: str) -> str:
    return text[:VALUE_CHARS_MAX] + "…" * (len(text) > VALUE_CHARS_MAX)
