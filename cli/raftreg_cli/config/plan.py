"""The plan of `raftreg config write`: the changes from a cluster to some files. Pure."""

import hashlib
import re
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET

from raftreg.core.changes import fold
from raftreg.core.config.entry_diff import Difference, differences
from raftreg.core.config.entry_history import HIDDEN_SECRET, SECRETS
from raftreg.core.config.entry_rules import ONLY_NAMES
from raftreg.core.config.entry_table import Key
from raftreg.core.config.owners import with_owner
from raftreg.core.results import quoted
from raftreg.errors import Conflict
from raftreg.schema.bodies import text_in
from raftreg.schema.config.files import FiledEntry, defined_twice, parsed
from raftreg.wording import listed
from raftreg_cli.config.diff_text import difference_json
from raftreg_cli.config.stored import Json, Present, Stored, plain

#: Hexadecimal digits of a plan's hash: too many to make another plan with the same hash.
_HASH_CHARS: Final = 16
#: The rates and shares in a sentence about calls.
_AMOUNTS: Final = re.compile(r" \([^()]* a (second|minute)\)|^([\d.]+ % of the c|C)alls")


class Rules(NamedTuple):
    """The options of a write that decide on its plan.

    Attributes:
        owner: Owner of the written entries; "" for none.
        prunes: Delete the entries of this owner that the files do not have.
        takes_over: Also write the entries of other owners.
        keeps_rollouts: Leave the fields of rollouts alone; else a write takes a rollout over.
        cas: The ModifyIndex that the only entry must have.
    """

    owner: str = ""
    prunes: bool = False
    takes_over: bool = False
    keeps_rollouts: bool = True
    cas: int | None = None


class Change(NamedTuple):
    """An entry of the files or of their owner, before and after the write.

    Attributes:
        place: Its file; "" if it is pruned.
        old: None if it is created.
        new: Its `plain` body; None if it is pruned.
        owner: Its owner after the write.
        cas: Its ModifyIndex before; None if the token may not read it.
    """

    kind: str
    name: str
    place: str
    old: Stored | None
    new: Json | None
    owner: str
    differences: tuple[Difference, ...]
    cas: int | None

    @property
    def verb(self) -> str:
        """`created`, `changed`, `deleted` or `unchanged`."""
        if self.old is None or self.new is None:
            return "created" if self.old is None else "deleted"
        return "changed" if self.differences or self.owner != self.old.owner else "unchanged"

    def operation(self) -> Json:
        """Return the operation for `PUT /v1/mesh/config`."""
        named = {"Kind": self.kind, "Name": self.name}
        only = {} if self.cas is None else {"Cas": self.cas}
        if self.new is None:
            return {"Delete": named, **only}
        return {"Write": named | with_owner(self.new, self.owner), **only}


class Plan(msgspec.Struct, frozen=True, dict=True):
    """A change for each entry of the files, in their order, and for each pruned one.

    Attributes:
        index: See `Present.index`.
        rollouts: By service, a sentence about the split that its rollout holds.
        warnings: Sentences about calls that would fail.
        harms: Those that need `--yes`.
    """

    changes: Sequence[Change]
    index: int
    rollouts: Mapping[str, str]
    warnings: Sequence[str] = ()
    harms: Sequence[str] = ()

    @cached_property
    def writes(self) -> list[Change]:
        """The changes that need an operation."""
        return [each for each in self.changes if each.verb != "unchanged"]

    @cached_property
    def hash(self) -> str:
        """A hash of the differences, followed by one of the harms if there are any.

        It does not depend on indexes, on the form of files, or on the amount of calls.
        """
        rows = (
            row
            for each in self.writes
            for row in (
                (each.kind, each.name, each.verb, each.old and each.old.owner, each.owner),
                *((each.kind, each.name, difference_json(one)) for one in each.differences),
            )
        )
        harms = {_AMOUNTS.sub("", each) for each in self.harms}
        return _hash_of(rows) + (_hash_of(harms)[: _HASH_CHARS // 2] if harms else "")

    def is_covered_by(self, reviewed: str) -> bool:
        """Return whether a hash is that of these differences, and of the harms if there are any."""
        return self.hash in (reviewed, reviewed[:_HASH_CHARS])


def _hash_of(rows: Iterable[object]) -> str:
    lines = sorted(msgspec.json.encode(row, order="sorted") for row in rows)
    return hashlib.sha256(b"\n".join(lines)).hexdigest()[:_HASH_CHARS]


def key_of(filed: FiledEntry) -> Key:
    """Return the kind and name in an entry, which may be invalid."""
    kind = text_in(filed.body, "Kind")
    return kind, text_in(filed.body, "Name") or ONLY_NAMES.get(kind, "")


def planned(files: Iterable[FiledEntry], present: Present, rules: Rules) -> Plan:
    """Compare files with the entries of a cluster.

    Raises:
        ConfigurationError: An entry is invalid, or in two places.
        Conflict: Entries of another owner would change, or the index is not `cas`.
    """
    stored = present.entries
    spellings = {(kind, fold(name)): name for kind, name in stored}
    found: dict[Key, Change] = {}
    for filed in files:
        kind, name = key = key_of(filed)
        if key not in stored:  # names of services are the same in any letter case
            key = kind, spellings.setdefault((kind, fold(name)), name)
        change = _written(filed, key, present, rules)
        if found.setdefault(key, change) is not change:
            raise defined_twice(key, found[key].place, filed.place)
    if not rules.takes_over:
        _refuse_others(list(found.values()), rules.owner)
    for key, old in sorted(stored.items()) if rules.prunes else ():
        if old.owner == rules.owner and key not in found:
            gone = tuple(differences(old.body, {}))
            found[key] = Change(*key, "", old, None, "", gone, old.index)
    held = {each.name: each.old.rollout for each in found.values() if each.old and each.old.rollout}
    return Plan(list(found.values()), present.index, held)


def _written(filed: FiledEntry, key: Key, present: Present, rules: Rules) -> Change:
    kind, name = key
    old = present.entries.get(key)
    before = {} if old is None else old.body
    # An exported entry needs no check, and may be one that today's rules would refuse.
    is_exported = old is not None and filed.body == {"Kind": kind, "Name": name, **before}
    new = before if is_exported else plain(parsed(filed, is_new=False).body)
    found = () if is_exported else tuple(differences(before, new))
    # Without an owner of its own, a write leaves an entry alone that has the right values.
    keeps_owner = old is not None and not (rules.owner or rules.takes_over)
    owner = old.owner if old is not None and keeps_owner else rules.owner
    cas = old.index if old is not None else None if kind in present.hidden else 0
    if rules.cas is not None:
        if cas not in (None, rules.cas):
            raise Conflict(f"{filed.place}: the entry's index is not {rules.cas}: read it again")
        cas = rules.cas
    return Change(kind, name, filed.place, old, new, owner, found, cas)


def _refuse_others(changes: Sequence[Change], owner: str) -> None:
    """Raise `Conflict` if entries of another owner would change."""
    theirs = [
        f"{each.kind} {quoted(each.name)} ({each.place}) belongs to {quoted(each.old.owner)}"
        for each in changes
        if each.old is not None and each.old.owner not in ("", owner) and each.verb != "unchanged"
    ]
    if theirs:
        raise Conflict(
            f"{listed(theirs)}. Change the files of that owner, or add --take-over. Nothing was "
            "written"
        )


def with_trial(plan: Plan, tried: Json) -> Plan:
    """Return a plan with the response of the server's trial."""
    fields = {(each["Kind"], each["Name"]): each["Fields"] for each in tried["Changes"]}
    changes = [_with_verdict(each, fields.get(each[:2], ())) for each in plan.changes]
    dropped, rollouts = tried.get("Dropped", []), {**plan.rollouts, **tried.get("Rollouts", {})}
    warnings, harms = ([*tried.get(name, ()), *dropped] for name in ("Warnings", "Harms"))
    return Plan(changes, plan.index, rollouts, warnings, harms)


def _with_verdict(change: Change, fields: Sequence[str]) -> Change:
    """Return a change without differences in secrets, unless the server's trial names them.

    Only the server can compare a secret.
    """
    secrets = SECRETS.get(change.kind, ())
    if change.old is None or change.new is None or not secrets:
        return change
    kept = (each for each in change.differences if each.path not in secrets or each.path in fields)
    return change._replace(differences=tuple(kept))


def shown(change: Change) -> list[Difference]:
    """Return the differences of a change, with a placeholder for each secret."""
    secrets = SECRETS.get(change.kind, ())
    return [
        each._replace(new=HIDDEN_SECRET) if each.path in secrets and each.new is not UNSET else each
        for each in change.differences
    ]
