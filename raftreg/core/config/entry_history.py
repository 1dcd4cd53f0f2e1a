"""History of configuration entries: their former versions, with author, time and reason.

The current version of an entry is in the table of entries. Here are its author and date, and all
former versions, including deletions. A write without a change adds no version, so programs that
repeat the same write do not push out older versions.

The revision of a version is the registry index at which it took effect. Any index up to the next
revision selects the same version.

The time is the wall clock of the server that received the request (cluster time is not a date, see
docs/adr/0006). Author, reason and time affect no decision.
"""

from collections import OrderedDict
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any, Final

import msgspec

from raftreg.core.config.entry_diff import differences
from raftreg.core.limits.sizes import ROW_BYTES, size_of
from raftreg.model import ConfigEntry

FORMER_MAX = 100  #: versions of an entry besides the current one
#: Of all former versions. `apply` limits their encoded size, and the leader their memory (`trim`).
BYTES_MAX = 32 << 20
CHANGED_MAX = 6  #: paths in `Version.changed`
PATH_CHARS_MAX = 100
#: Secret fields: never shown, and not stored in former versions.
SECRETS: Final[Mapping[str, tuple[str, ...]]] = {"inline-certificate": ("PrivateKey",)}
#: Stands for a secret in responses. In a batch it means "unchanged".
HIDDEN_SECRET: Final = "hidden"

Key = tuple[str, str]


class Stamp(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Author, time and reason of a configuration change.

    Attributes:
        author: The token, with the name that the client reports; "" if there is neither.
        address: IP address of the peer, with the one that an agent reports.
        message: The reason.
        written_ms: Time of the request, in milliseconds since the Unix epoch; 0 if unknown.
    """

    author: str = ""
    address: str = ""
    message: str = ""
    written_ms: int = 0


UNSIGNED: Final = Stamp()


class Version(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A version of an entry.

    Attributes:
        kind, name: Key of the entry.
        revision: Registry index at which it took effect.
        create_index: CreateIndex of the entry. Equal to `revision` if the entry did not exist
            before; 0 for a deletion.
        body: The entry's body as msgpack, without secrets. Empty for the current version, whose
            body is in the table of entries, and for a deletion.
        deleted: The entry was deleted at this revision.
        stamp: Author, time and reason.
        changed: Paths of the first few fields that differ from the previous version.
        restored: The older revision that was restored; 0 if that was the absence of the entry. None
            if nothing was restored.
    """

    kind: str
    name: str
    revision: int
    create_index: int = 0
    body: bytes = b""
    deleted: bool = False
    stamp: Stamp = UNSIGNED
    changed: tuple[str, ...] = ()
    restored: int | None = None

    @property
    def is_former(self) -> bool:
        """True if the version is complete by itself: a replaced version, or a deletion."""
        return self.deleted or bool(self.body)

    @property
    def is_first(self) -> bool:
        """True if the entry did not exist before this version."""
        return self.create_index == self.revision


class History:
    """The versions of all entries.

    When a limit is exceeded, the version that was replaced first is dropped. Current versions are
    always kept. Equal histories return their rows in the same order.
    `raftreg.core.config.entry_writes` records each write here.

    Args:
        rows: Result of `rows`.

    Raises:
        ValueError: Two versions have the same revision.
    """

    def __init__(self, rows: Iterable[Version] = ()) -> None:
        self._former: OrderedDict[tuple[Key, int], Version] = OrderedDict()
        self._revisions: dict[Key, list[int]] = {}
        self._present: dict[Key, Version] = {}
        self._size_bytes = 0
        self._present_bytes = 0
        for row in rows:
            if row.is_former:
                self._keep(row)
            else:
                self._set_present(row)

    @property
    def size_bytes(self) -> int:
        """Size of the current versions (`raftreg.core.limits.sizes`)."""
        return self._present_bytes

    @property
    def former_bytes(self) -> int:
        """Size of the former versions. The quota leaves them out, since no user can delete them."""
        return self._size_bytes + ROW_BYTES * len(self._former)

    def trim(self, bytes_max: int) -> bool:
        """Drop the oldest versions until `former_bytes` is within a limit; False if it was."""
        before = len(self._former)
        while self._former and self.former_bytes > bytes_max:
            self._forget(*next(iter(self._former)))
        return len(self._former) < before

    def written(
        self,
        old: ConfigEntry | None,
        new: ConfigEntry,
        stamp: Stamp,
        restored: int | None,
        packed: ConfigEntry | None = None,
        *,
        by_position: bool = False,
    ) -> None:
        """Record a write.

        Args:
            old: The previous entry; None if there was none.
            new: The written entry with its indexes.
            stamp: Author, time and reason.
            restored: See `Version`.
            packed: The previous entry from `ConfigTable.packed`, which is encoded faster.
            by_position: See `differences`.
        """
        key = (new.kind, new.name)
        changed: tuple[str, ...] = ()
        if old is not None:
            found = differences(old.body, new.body, by_position=by_position)
            changed = tuple(each.path[:PATH_CHARS_MAX] for each in islice(found, CHANGED_MAX))
            if not changed:
                self._set_present(self._present.get(key) or _without_stamp(old))
                return
            self._keep_replaced(packed or old)
        version = Version(
            kind=new.kind,
            name=new.name,
            revision=new.modify_index,
            create_index=new.create_index,
            stamp=stamp,
            changed=changed,
            restored=restored,
        )
        self._set_present(version)

    def deleted(self, old: ConfigEntry, index: int, stamp: Stamp, restored: int | None) -> None:
        """Record a deletion. The arguments are as in `written`."""
        self._keep_replaced(old)
        self._present_bytes -= size_of(self._present.pop((old.kind, old.name), None))
        self._keep(
            Version(
                kind=old.kind,
                name=old.name,
                revision=index,
                deleted=True,
                stamp=stamp,
                restored=restored,
            )
        )

    def versions(self, key: Key, entry: ConfigEntry | None) -> list[Version]:
        """Return all stored versions of an entry, the newest first.

        Args:
            key: Kind and name.
            entry: The entry in the table; None if it does not exist.
        """
        found = [self._former[key, revision] for revision in reversed(self._revisions.get(key, ()))]
        return found if entry is None else [self._present.get(key) or _without_stamp(entry), *found]

    def rows(self) -> list[Version]:
        """Return all versions for a snapshot: the former ones, then the current ones."""
        return [*self._former.values(), *self._present.values()]

    def _set_present(self, version: Version) -> None:
        """Write the current version of an entry."""
        key = (version.kind, version.name)
        self._present_bytes += size_of(version) - size_of(self._present.get(key))
        self._present[key] = version

    def _keep_replaced(self, old: ConfigEntry) -> None:
        """Store the body of an entry that is replaced or deleted."""
        known = self._present.get((old.kind, old.name)) or _without_stamp(old)
        hidden = SECRETS.get(old.kind, ())
        body = {field: value for field, value in old.body.items() if field not in hidden}
        self._keep(msgspec.structs.replace(known, body=_encode(body)))

    def _keep(self, version: Version) -> None:
        """Add a former version, and drop the oldest ones beyond the limits.

        Raises:
            ValueError: The entry already has a version with this revision.
        """
        key = (version.kind, version.name)
        revisions = self._revisions.setdefault(key, [])
        if (key, version.revision) in self._former:
            raise ValueError(f"two versions {version.revision} of {version.kind} {version.name!r}")
        revisions.append(version.revision)
        self._former[key, version.revision] = version
        self._size_bytes += _size_bytes(version)
        if len(revisions) > FORMER_MAX:
            self._forget(key, revisions[0])
        while self._size_bytes > BYTES_MAX:
            self._forget(*next(iter(self._former)))

    def _forget(self, key: Key, revision: int) -> None:
        """Drop the oldest version of an entry."""
        self._size_bytes -= _size_bytes(self._former.pop((key, revision)))
        revisions = self._revisions[key]
        del revisions[0]
        if not revisions:
            del self._revisions[key]


def in_force(versions: Iterable[Version], revision: int) -> Version | None:
    """Return the version that was in force at an index; None if it is not stored any more.

    Args:
        versions: Versions of one entry, the newest first.
        revision: The index.
    """
    return next((version for version in versions if version.revision <= revision), None)


def body_of(version: Version, entry: ConfigEntry | None) -> dict[str, Any] | None:
    """Return the body of an entry in a version; None for a deletion.

    Args:
        version: A result of `History.versions`.
        entry: The entry in the table.
    """
    if version.body:
        found: dict[str, Any] = _decode(version.body)
        return found
    return None if version.deleted or entry is None else entry.body


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode


def _size_bytes(version: Version) -> int:
    return len(_encode(version))


def _without_stamp(entry: ConfigEntry) -> Version:
    """Return a version for an entry that was written before there was a history."""
    return Version(
        kind=entry.kind,
        name=entry.name,
        revision=entry.modify_index,
        create_index=entry.create_index,
    )
