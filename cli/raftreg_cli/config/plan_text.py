"""A plan of `raftreg config write` as text, and as JSON. Pure."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec import UNSET

from raftreg.core.config.entry_diff import Difference
from raftreg.core.config.entry_table import Key
from raftreg_cli.config.diff_text import difference_json, difference_line, when
from raftreg_cli.config.plan import Change, Plan, shown
from raftreg_cli.config.stored import Json

#: Rows of `GET /v1/mesh/config/versions`, the newest first.
type Versions = Sequence[Mapping[str, Any]]

_MARKS: Final = {"created": "+", "changed": "~", "deleted": "-"}


def plan_lines(plan: Plan, versions: Versions) -> Iterator[str]:
    """Yield the changed entries with their differences, and the shares that rollouts keep."""
    by_key: defaultdict[Key, list[Mapping[str, Any]]] = defaultdict(list)
    for version in versions:
        by_key[version["Kind"], version["Name"]].append(version)
    for each in plan.writes:
        yield from _entry_lines(each, by_key[each.kind, each.name])
    yield from (f"= {service}: {text}" for service, text in plan.rollouts.items())


def _entry_lines(change: Change, versions: Versions) -> Iterator[str]:
    """Yield a line for the entry, and one for each difference with the last write of its value."""
    head = f"{_MARKS[change.verb]} {change.kind} {change.name}"
    was_deleted = change.old is None and versions and versions[0]["Change"] == "deleted"
    deleted = _by(versions[0], "deleted") if was_deleted else ""
    yield f"{head}  {change.place or 'no longer in the files'}{deleted}"
    if change.new is None:
        return
    if change.old is not None and change.old.owner != change.owner:
        yield f"    owner {change.old.owner or 'none'} -> {change.owner or 'none'}"
    # The versions of a held entry are mostly those of its rollout.
    own = versions if change.old is not None and not change.old.rollout else ()
    for difference in shown(change):
        last = next((each for each in own if _has_changed(each, difference)), None)
        yield f"    {difference_line(difference)}{_by(last, 'changed') if last else ''}"


def _has_changed(version: Mapping[str, Any], difference: Difference) -> bool:
    """Return whether a version has changed a value, or one around or in it."""
    path = difference.path
    if difference.old is UNSET:  # it may never have existed
        return path in version["Fields"]
    pairs = (sorted((f"{path}.", f"{field}."), key=len) for field in version["Fields"])
    return any(
        long.replace("[", ".[").startswith(short.replace("[", ".[")) for short, long in pairs
    )


def _by(version: Mapping[str, Any], verb: str) -> str:
    author = version["Author"] if version["Author"] != "<hidden>" else ""
    return f"  ({verb}{author and f' by {author}'}, {when(version)} UTC)"


def summary_line(plan: Plan) -> str:
    """Return the numbers of changes, and the hash of the plan."""
    counts = Counter(each.verb for each in plan.changes)
    parts = [f"{counts[verb]:,} to {verb[:-1]}" for verb in _MARKS if counts[verb]]
    parts += [f"{counts['unchanged']:,} unchanged"] if counts["unchanged"] else []
    return f"{', '.join(parts)}. Plan {plan.hash}."


def plan_json(plan: Plan) -> Json:
    """Return a plan for scripts."""
    return {
        "Plan": plan.hash,
        "Changes": list(map(_change_json, plan.changes)),
        "Rollouts": plan.rollouts,
        "Warnings": plan.warnings,
        "Harms": plan.harms,
    }


def _change_json(change: Change) -> Json:
    found = shown(change)
    return {
        "Kind": change.kind,
        "Name": change.name,
        "Change": change.verb,
        "Fields": [each.path for each in found] if change.verb == "changed" else [],
        "File": change.place,
        "Owner": change.owner,
        "Differences": list(map(difference_json, found)),
    }
