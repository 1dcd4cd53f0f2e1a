"""Results of `client.history`, with the fields of the JSON of /v1/history."""

from datetime import datetime
from typing import Any

import msgspec


class _Json(msgspec.Struct, frozen=True, rename="pascal"):
    """Base class of the JSON objects."""


class Actor(_Json, frozen=True):
    """The token or cause behind a change. `text` sums up the fields; `token` is a description.

    `holder` is the person, host, local user or subject of a login who has the token, or "".
    """

    text: str
    accessor: str = ""
    token: str = ""
    address: str = ""
    cause: str = ""
    author: str = ""
    node: str = ""
    reported: Actor | None = None
    holder: str = ""


class Gap(_Json, frozen=True):
    """A time without records. Without `from_time`, the history begins at `to_time`.

    `of` has some of "keys", "catalog" and "other". The gaps of a `Past` have only their times.
    """

    from_time: datetime | None
    to_time: datetime
    of: tuple[str, ...] = ()
    after_index: int = 0
    last_index: int = 0


class Difference(_Json, frozen=True):
    """A field or a rule that has changed. `old` or `new` is `msgspec.UNSET` if it was missing."""

    path: str
    old: Any = msgspec.UNSET
    new: Any = msgspec.UNSET


class Record(_Json, frozen=True):
    """A change in the timeline. `by` is None if the token lacks `acl` read.

    `cause` is the reason for a side effect or an automatic change, or "". `text` includes it.
    Access control and configuration have `differences`; with `cut`, some are missing or shortened.
    """

    index: int
    time: datetime
    kind: str
    action: str
    name: str
    service: str = ""
    node: str = ""
    count: int = 0
    text: str = ""
    by: Actor | None = None
    cause: str = ""
    differences: tuple[Difference, ...] = ()
    cut: bool = False


class Page(_Json, frozen=True):
    """A part of the timeline, which may be empty. The server has looked up to `index`.

    `hidden` says which selected changes the token may not see, and `unknown` which filter names
    nothing that exists now. Both are "" if all is well, and None from a server of 0.5.
    """

    changes: tuple[Record, ...]
    gaps: tuple[Gap, ...] = ()
    cursor: str = ""
    index: int = 0
    hidden: str | None = None
    unknown: str | None = None


class Reason(_Json, frozen=True):
    """A cause of an instance's state, with its beginning and its actor if they are known."""

    text: str
    check_id: str = msgspec.field(name="CheckID", default="")
    index: int | None = None
    time: datetime | None = None
    by: Actor | None = None
    cause: str = ""


class ReplacedAddress(_Json, frozen=True):
    """An address with its port, which a registration with the same id replaced in the last day."""

    address: str
    index: int
    time: datetime
    by: Actor | None = None


class InstanceState(_Json, frozen=True):
    """An instance, whose `state` is "in", "warning", "no-mesh", "out" or "removed"."""

    node: str
    id: str = msgspec.field(name="ID")
    state: str
    reasons: tuple[Reason, ...] = ()
    replaced: tuple[ReplacedAddress, ...] = ()


class Why(_Json, frozen=True):
    """The states of a service's instances. `problem` says why times and actors are missing."""

    instances: tuple[InstanceState, ...]
    more_removed: bool = False
    gaps: tuple[Gap, ...] = ()
    problem: str = ""


class Past[T](msgspec.Struct, frozen=True):
    """A result at the index that the server chose. With `gaps`, rows may be missing."""

    value: T
    index: int
    gaps: tuple[Gap, ...]


class FormerKey(_Json, frozen=True):
    """A key before it was "created", "changed" or "deleted". `skip` says why undo is impossible.

    `cas` is the index for the check-and-set that undoes the change. `missing` is True if the server
    knows that the key does not exist now.
    """

    key: str
    action: str
    value: bytes | None = None
    flags: int = 0
    skip: str = ""
    cas: int = 0
    missing: bool = False


class UndoPage(_Json, frozen=True):
    """A part of the keys that one write changed."""

    keys: tuple[FormerKey, ...]
    cursor: str = ""


class HistoryStatus(_Json, frozen=True):
    """The history of one server. With `bytes_max` 0 and no `problem`, history is turned off."""

    node: str
    problem: str
    keeps_values: bool
    begin_time: datetime | None
    gaps: tuple[Gap, ...]
    size_bytes: int
    bytes_max: int
