"""Text and JSON of `raftreg bridge import`. They never have a secret."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.wording import counted
from raftreg_cli.migration.importing.objects import Kind
from raftreg_cli.migration.importing.plan import Item, Plan, Write
from raftreg_cli.migration.importing.registry import Found
from raftreg_cli.migration.importing.writes import Written
from raftreg_cli.output import printable

_NOUNS: Final = {
    Kind.POLICY: ("policy", "policies"),
    Kind.ROLE: ("role", "roles"),
    Kind.METHOD: ("auth method", "auth methods"),
    Kind.RULE: ("binding rule", "binding rules"),
    Kind.TOKEN: ("token", "tokens"),
    Kind.ENTRY: ("configuration entry", "configuration entries"),
    Kind.QUERY: ("prepared query", "prepared queries"),
}
_OF_INTENTIONS: Final = ("service with intentions", "services with intentions")


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """Result of a comparison, or of an import.

    Attributes:
        to_write: Names of the objects that are written.
        gone: Imported objects that were deleted in Consul.
        equal: Number of objects that are equal.
        kept: Objects that were changed or deleted in raftreg, which stay as they are.
        impossible: Objects that can't be imported.
        notes: What else differs.
        written: What was written; None if nothing was.
    """

    to_write: Sequence[str]
    gone: Sequence[str]
    equal: int
    kept: Sequence[Item]
    impossible: Sequence[Item]
    notes: Sequence[str]
    written: Written | None = None


def report(plan: Plan, consul: Found, raftreg: Found) -> Report:
    """Return the report of a plan."""
    return Report(
        to_write=[each.item.name for each in plan.writes],
        gone=[each.item.name for each in plan.gone],
        equal=len(plan.equal),
        kept=plan.kept,
        impossible=plan.impossible,
        notes=list(_notes(consul, raftreg)),
    )


def _notes(consul: Found, raftreg: Found) -> Iterator[str]:
    """Yield differences between the settings of both registries."""
    if consul.has_access_control and not raftreg.has_access_control:
        yield (
            "access control is off in raftreg, so no policy, role or token was compared: set "
            "enabled = true in [acl] of its servers, and run `raftreg acl bootstrap`"
        )
    elif consul.allows is not None and consul.allows is not raftreg.allows:
        words = {True: "allowed", False: "denied"}
        yield (
            f"what no rule mentions is {words[consul.allows]} in Consul and "
            f"{words[bool(raftreg.allows)]} in raftreg (default_policy in [acl])"
        )


def text(found: Report, plan: Plan) -> str:
    """Return a report as lines of text."""
    done = found.written
    rows: list[tuple[str, str]] = []
    if done is None:
        rows.append(("to write", summary(plan.writes)))
    else:
        rows.append(("written", counted(done.written, "object")))
    rows.append(("equal", counted(found.equal, "object")))
    if done is not None and done.deleted:
        rows.append(("deleted", counted(done.deleted, "object")))
    elif found.gone:
        rows += (("gone", f"{name}: deleted in Consul; --delete deletes it") for name in found.gone)
    rows += _lines("kept", found.kept)
    rows += _lines("not possible", found.impossible)
    rows += _lines("refused", () if done is None else done.refused)
    rows += (("note", note) for note in found.notes)
    return "\n".join(f"{name:<13} {printable(line)}" for name, line in rows)


def _lines(name: str, items: Iterable[Item]) -> Iterator[tuple[str, str]]:
    for item in items:
        description = f" ({item.description})" if item.description else ""
        yield name, f"{item.name}{description}: {item.reason}"


def summary(writes: Iterable[Write]) -> str:
    """Return the numbers of objects by kind; "nothing" without any."""
    numbers: Mapping[tuple[str, str], int] = Counter(map(_noun, writes))
    return ", ".join(f"{n} {nouns[n != 1]}" for nouns, n in numbers.items()) or "nothing"


def _noun(write: Write) -> tuple[str, str]:
    if write.kind is Kind.ENTRY and write.body["Kind"] == SERVICE_INTENTIONS:
        return _OF_INTENTIONS
    return _NOUNS[write.kind]
