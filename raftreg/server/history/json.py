"""JSON objects of the history, with their texts for people. Times are by RFC 3339."""

from collections.abc import Iterable
from typing import Any, Final, NotRequired, TypedDict

import msgspec

from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import Action
from raftreg.core.history.causes import of_actor
from raftreg.core.history.origin import Actor
from raftreg.core.history.records import Part, Record
from raftreg.core.history.spans import Span
from raftreg.core.history.why import Standing
from raftreg.durations import timestamp
from raftreg.http.access.permissions import Authorization
from raftreg.http.request_origin import sees_actors
from raftreg.server.access.permissions import entry_permission

_REGISTERED: Final = {"created": "registered", "changed": "changed", "deleted": "deregistered"}


class ActorJson(TypedDict):
    """The token or the cause behind a change. No server has verified `Reported`.

    `Token` is a free description. `Holder` is the person, host, user or subject who has the token.
    """

    Text: str
    Holder: str
    Accessor: str
    Token: str
    Address: str
    Cause: str
    Author: str
    Node: str
    Reported: ActorJson | None


class GapJson(TypedDict):
    """Changes without records. If `FromTime` is null, the history begins at `ToTime`."""

    Of: list[Part]
    AfterIndex: int
    LastIndex: int
    FromTime: str | None
    ToTime: str


class HistoryDifferenceJson(TypedDict):
    """A field or a rule with its values before and after a change. A secret is "hidden"."""

    Path: str
    Old: NotRequired[Any]
    New: NotRequired[Any]


class HistoryChangeJson(TypedDict):
    """A change. For the `Kind` "tree", `Name` is a prefix. `By` is null without `acl` read.

    `Cause` is the reason for a side effect or an automatic change, or "". `Text` includes it.
    `Differences` need the right to read the object. With `Cut`, some are missing or shortened.
    """

    Index: int
    Time: str
    Kind: str
    Action: Action
    Name: str
    Service: str
    Node: str
    Count: int
    Text: str
    Cause: str
    By: ActorJson | None
    Differences: list[HistoryDifferenceJson]
    Cut: bool


class TimelineJson(TypedDict):
    """A page of changes, and the gaps among them. `Cursor` is "" on the last page.

    `Hidden` says which selected changes the token may not see, and `Unknown` which filter names
    nothing that exists now. Without either, and without a gap, no changes mean that none happened.
    """

    Changes: list[HistoryChangeJson]
    Cursor: str
    Gaps: list[GapJson]
    Hidden: str
    Unknown: str


class WhyReasonJson(TypedDict):
    """A reason, and the change since which it holds; null if that is unknown.

    `Cause` is the cause of a removal, or "". `Text` includes it.
    """

    CheckID: str
    Text: str
    Cause: str
    Index: int | None
    Time: str | None
    By: ActorJson | None


class WhyReplacedJson(TypedDict):
    """An address with its port, which a registration with the same id replaced in the last day."""

    Address: str
    Index: int
    Time: str
    By: ActorJson | None


class WhyInstanceJson(TypedDict):
    """An instance. "warning" is left out by `?passing` only, and "no-mesh" by the mesh only."""

    Node: str
    ID: str
    State: Standing
    Reasons: list[WhyReasonJson]
    Replaced: list[WhyReplacedJson]


class WhyJson(TypedDict):
    """Present instances, and those removed in the last day. With a `Problem`, no history."""

    Instances: list[WhyInstanceJson]
    MoreRemoved: bool
    Gaps: list[GapJson]
    Problem: str


class UndoKeyJson(TypedDict):
    """A changed key with its former value in base64. `Skip` tells why it can't be restored.

    `Missing` is true if the key is known not to exist now.
    """

    Key: str
    Action: Action
    Value: str | None
    Flags: int
    Skip: str
    Cas: int
    Missing: bool


class UndoJson(TypedDict):
    """A page of the keys that a command has changed. `Cursor` is "" on the last page."""

    Keys: list[UndoKeyJson]
    Cursor: str


class HistorySettingsJson(TypedDict):
    """Settings of the history that all servers share."""

    KeepsValues: bool


class HistoryStatusJson(HistorySettingsJson):
    """The history of a server, which is off if `BytesMax` is 0 without a `Problem`."""

    Node: str
    Problem: str
    BeginTime: str | None
    Gaps: list[GapJson]
    SizeBytes: int
    BytesMax: int


def gaps_json(gaps: Iterable[tuple[Part, Span]]) -> list[GapJson]:
    """Return gaps in their order; a gap of several parts once."""
    parts: dict[Span, list[Part]] = {}
    for part, gap in gaps:
        parts.setdefault(gap, []).append(part)
    return [
        {
            "Of": parts[gap],
            "AfterIndex": gap.after,
            "LastIndex": gap.last,
            "FromTime": timestamp(gap.from_ms) if gap.from_ms else None,
            "ToTime": timestamp(gap.to_ms),
        }
        for gap in sorted(parts)
    ]


def change_json(record: Record, access: Authorization) -> HistoryChangeJson:
    """Return a record of `Scan.found`."""
    text, cause = with_cause(_summary(record), record, access)
    kind, _, name = record.name.partition("/")
    needed = record.kind == "config" and entry_permission(kind, name, Level.READ)
    may_read = not needed or access.rights.allows(*needed, Level.READ)
    return {
        "Index": record.index,
        "Time": timestamp(record.time_ms),
        "Kind": "tree" if record.tree else record.kind,
        "Action": record.action,
        "Name": record.name,
        "Service": record.service,
        "Node": record.node,
        "Count": record.tree[2] if record.tree else 1,
        "Text": text,
        "Cause": cause,
        "By": by_json(record.actor, access),
        "Differences": [_difference_json(*each) for each in record.differences if may_read],
        "Cut": record.is_cut and may_read,
    }


def _difference_json(path: str, old: str, new: str) -> HistoryDifferenceJson:
    found = HistoryDifferenceJson(Path=path)
    if old:
        found["Old"] = msgspec.json.decode(old)
    if new:
        found["New"] = msgspec.json.decode(new)
    return found


def with_cause(text: str, record: Record, access: Authorization) -> tuple[str, str]:
    """Return a text with the cause of its record, and that cause, as a caller may read them."""
    cause = record.cause or of_actor(record.actor, record.kind, record.action)
    if cause is None:
        return text, ""
    may_read = all(access.rights.allows(Resource(of), name, Level.READ) for of, name in cause.reads)
    shown = cause.detailed if may_read and cause.detailed else cause.text
    return f"{text} ({shown})", shown


def by_json(actor: Actor, access: Authorization) -> ActorJson | None:
    """Return an actor; None if the caller may not read tokens."""
    return _actor_json(actor) if sees_actors(access) else None


def _actor_json(actor: Actor) -> ActorJson:
    return {
        "Text": _actor_text(actor),
        "Holder": actor.holder or "",
        "Accessor": actor.accessor,
        "Token": actor.token,
        "Address": actor.address,
        "Cause": actor.cause,
        "Author": actor.author,
        "Node": actor.node,
        "Reported": _actor_json(actor.reported) if actor.reported else None,
    }


def _actor_text(actor: Actor) -> str:
    own = f"the servers ({actor.cause})" if actor.cause else _name(actor) or "a local client"
    if actor.reported is None:
        return own
    node, name = actor.reported.node, _name(actor.reported)
    if node:
        return f"{name} (reported by {node})" if name else f"the agent on {node}"
    return f"{own} (reported: {name})"


def _name(actor: Actor) -> str:
    who = actor.name or actor.token or actor.author or actor.cause
    return " from ".join(filter(None, (who, actor.address)))


def _summary(record: Record) -> str:
    action, name, detail = record.action, record.name, record.detail
    if record.tree:
        count = record.tree[2]
        return f"deleted {count:,} key{'s' * (count != 1)}{name and ' below '}{name}"
    if record.kind == "key":
        return f"{detail if detail.endswith('locked') else action} key {name}"
    erased = f"the keys below {name}" if name else "all keys"
    return {
        "node": f"{_REGISTERED[action]} host {name}{detail and ': '}{detail}",
        "instance": f"{_REGISTERED[action]} {name} on {record.node}{detail and ': '}{detail}",
        "check": detail,
        "session": f'{action} session "{detail or name}" on {record.node}',
        "config": f"{action} {name}, revision {record.index}",
        "acl": f"changed access control: {detail}",
        "invitation": f"{detail or action} invitation {name}",
        "datacenter": f"{detail} datacenter {name}",
        "ca": f"{action} the CA of the mesh",
        "restore": "restored a snapshot",
        "erasure": f"erased the former values of {erased if detail else name}",
        "catalog-erasure": f"erased the former rows of {detail} {name}",
        "history": f"turned the keeping of former values {detail}",
    }.get(record.kind, f'{action} {record.kind} "{detail or name}"')
