"""Selects the recent changes that concern a problem, by its subject, `reads` and `about`. Pure.

No rule here knows a code. A change that is left out costs a search; a wrong one misleads.
"""

from collections.abc import Container, Iterator, Mapping
from itertools import product
from typing import Final

from msgspec.msgpack import decode
from msgspec.structs import replace

from raftreg.core.access.host_tokens import accessors_of
from raftreg.core.changes import Note, fold
from raftreg.core.config.entry_table import CHAIN_KINDS, referenced_services
from raftreg.core.config.outside_services import listed_services
from raftreg.core.history.records import Record
from raftreg.core.history.row_diff import Changed, diff_of
from raftreg.core.state import State
from raftreg.mesh.reach.endpoints import topics_endpoints
from raftreg.mesh.settings_reader import healthy_min
from raftreg.model import Node, ServiceInstance, Status
from raftreg.problems import Problem
from raftreg.runtime.steps import Steps
from raftreg.schema.catalog.proxies import OWN_FIELDS, SIDECAR_SUFFIX
from raftreg.server.problems.recent import RECENT_MS, SKEW_MS, Filed, leaves

CHANGES_MAX: Final = 3
DIFFERENCES_MAX: Final = 5
VALUE_CHARS_MAX: Final = 200
#: Changes that are this much older than the last one have not had an effect.
_TOGETHER_MS: Final = 30_000
_TARGETS_MAX: Final = 16
_FILED_MAX: Final = 200
#: Paths in a registration that no user has set.
_NOT_SET: Final = {"id", "meta.registered_by", *(f"proxy.Config.{it}" for it in OWN_FIELDS)}

#: A field of a row with a value: kind, name, host, path and value.
Value = tuple[str, str, str, str, str]


def named(problem: Problem, kind: str) -> set[str]:
    """Return the names of the things of a kind in `subject` and `about`."""
    pairs = (each.partition(" ") for each in (problem.subject, *problem.about))
    return {name for of, _, name in pairs if of == kind}


def targets_of(problem: Problem, state: State) -> list[str]:
    """Return the services of a problem, and those to which their routes lead."""
    found = sorted({fold(it).removesuffix(SIDECAR_SUFFIX) for it in named(problem, "service")})
    for service, kind in ((name, kind) for name in found for kind in CHAIN_KINDS):
        key = kind, state.config.spelling(kind, service)
        if state.config.body(*key):
            others = {*map(fold, referenced_services(state.config[key]))} - {*found}
            found += sorted(others)[: max(_TARGETS_MAX - len(found), 0)]
    return found


class Related:
    """The changes before a moment, and the state in which its problems were found.

    Args:
        blamed: Values that were shown with earlier problems. Their replacement is a repair.
    """

    def __init__(
        self, filed: Mapping[str, list[Filed]], state: State, blamed: Container[Value]
    ) -> None:
        self._filed, self._state, self._blamed = filed, state, blamed
        self._outside = listed_services(state.config)
        #: The healthy instances of each service, as far as callers can tell them apart.
        self._healthy: dict[str, set[object]] = {}

    def changes(self, problem: Problem, since_ms: int) -> Steps[tuple[Record, ...]]:
        """Return the last changes that concern a problem and still hold, the newest first."""
        targets = targets_of(problem, self._state)
        for name in (each + suffix for each in targets for suffix in ("", SIDECAR_SUFFIX)):
            yield from self._find_healthy(name)
        reads = {(kind, fold(name)) for kind, name in problem.reads}
        hosts = {name for kind, name in reads if kind == "node"}
        hosts = set() if "" in hosts else hosts | {*map(fold, named(problem, "host"))}
        # A service that is down since a later time explains more than an entry does.
        down = [it for it in targets if not self._healthy[it] and ("service", it) in reads]
        floor = max(map(self._state.catalog.last_change, map(topics_endpoints, down)), default=0)
        has_token = bool(named(problem, "token"))
        found: dict[tuple[int, int], Record] = {}
        rows: set[tuple[str, str, str]] = set()
        for thing in sorted({*map(fold, self._things(problem, targets))}):
            for record, former, each in self._filed.get(thing, ())[:_FILED_MAX]:
                yield
                host = fold(record.node or grant_of(record)[1])
                # A program notices a lost right only when it needs it, as at its next start.
                acts_late = (hosts or down) if host else has_token and record.kind != "acl"
                if (
                    (host and hosts and host not in hosts)
                    or (record.kind == "config" and record.index < floor)
                    or (record.time_ms < since_ms - RECENT_MS and not acts_late)
                    or (row := (record.kind, record.node, record.name)) in rows
                ):
                    continue
                differences = (
                    self._of_row(record, former) if record.node else [each] * bool(each[0])
                )
                is_late = record.time_ms > since_ms + SKEW_MS
                if differences is not None and (not is_late or (differences and problem.after_s)):
                    rows.update([row] if record.node or record.kind == "key" else ())
                    self._add(found, record, differences)
        last = sorted(found.values(), key=lambda it: it.place, reverse=True)[:CHANGES_MAX]
        return tuple(it for it in last if it.time_ms >= last[0].time_ms - _TOGETHER_MS)

    def _add(self, found: dict[tuple[int, int], Record], of: Record, new: list[Changed]) -> None:
        """Add the differences of a record, unless they repair an earlier problem."""
        new = [(_cut(path), _cut(before), _cut(after)) for path, before, after in new]
        kept = [it for it in new if (of.kind, of.name, of.node, *it[:2]) not in self._blamed]
        if kept or not new:
            record = found.setdefault(of.place, replace(of, differences=()))
            merged = tuple(dict.fromkeys((*record.differences, *kept)))
            record.differences = merged[:DIFFERENCES_MAX]
            record.is_cut |= len(merged) > DIFFERENCES_MAX
            record.action = "changed" if kept and of.node else of.action

    def _things(self, problem: Problem, targets: list[str]) -> Iterator[str]:
        yield from (problem.subject, *problem.about)
        yield from (f"{kind} {name}" for kind, name in product(("service", "rights"), targets))
        for token in named(problem, "token"):
            yield from ("acl", *self._of_token(token))
        for host in named(problem, "host") | named(problem, "server"):
            yield from self._of_token(accessors_of(host)[0])
        if targets:  # all hosts, unless the problem names some
            changed = (it for it in self._filed if it.startswith("host "))
            yield from (it for it in changed if self._runs(it[len("host ") :], targets))
        if targets and not problem.settles:  # entries do not stop a process
            callers = {fold(name) for kind, name in problem.reads if kind == "service"} - {*targets}
            yield from (f"entries {name}" for name in (*targets, "*"))
            yield from (f"caller {name}" for name in callers)
            yield from ("outside" for name in targets if name in self._outside)
            pairs = product(("*", *callers) if callers else ("",), (*targets, "*"))
            yield from (f"intention {source} {name}" for source, name in pairs)

    def _runs(self, host: str, services: list[str]) -> bool:
        node = self._state.catalog.node_named(host)
        rows = self._state.catalog.services_of(node.name) if node else ()
        return any(fold(each.name) in services for each in rows)

    def _of_token(self, accessor: str) -> Iterator[str]:
        """Yield a token, its parent, and their roles and policies."""
        acl = self._state.acl
        yield f"token {accessor}"
        if token := acl.tokens.get(accessor):
            yield from (f"role {each}" for each in token.roles)
            roles = (acl.roles[each].grants for each in token.roles if each in acl.roles)
            yield from (f"policy {each}" for it in (token.grants, *roles) for each in it.policies)
            yield from self._of_token(token.origin.parent) if token.origin.parent else ()

    def _find_healthy(self, name: str) -> Steps[None]:
        if name not in self._healthy:
            catalog, found = self._state.catalog, self._healthy.setdefault(name, set())
            lacking = healthy_min(self._state.config, name) or 0
            for row in catalog.iter_instances(name):
                if all(each.status is not Status.CRITICAL for each in catalog.health_checks(row)):
                    found.add(_sort_of(row))
                    lacking -= 1
                yield
            if lacking > 0:  # no instance replaces a lost one
                found.clear()

    def _of_row(self, record: Record, former: bytes | None) -> list[Changed] | None:
        """Compare a replaced row of the catalog with the present one; None if it is harmless.

        The loss of an instance, also by maintenance, is harmless while an equal one is healthy.
        """
        catalog, lost = self._state.catalog, []
        if record.kind == "check":
            if record.action == "created" and (check := catalog.check(record.node, record.name)):
                rows = catalog.services_of(record.node)
                lost = [it for it in rows if check.service_id in ("", it.id)]
        elif former and record.kind == "node":
            before, after = decode(former, type=Node), catalog.nodes.get(record.node)
            return [it for it in _fields(before, after or before) if it[0] == "address"] or None
        elif former:
            lost = [decode(former, type=ServiceInstance)]
            rows = [it for it in catalog.services_of(record.node) if it.name == record.service]
            new = (it for it in rows if it.create_index > record.index)  # it may have another id
            if present := catalog.service(record.node, record.name) or next(new, None):
                return _fields(lost[0], present) or None
        sorts = ((_sort_of(it), self._healthy.get(fold(it.name))) for it in lost)
        return [] if any(left is not None and it not in left for it, left in sorts) else None


def _fields(old: object, new: object) -> list[Changed]:
    found, _ = diff_of(Note("", "changed", rows=(old, new))) or ((), False)
    return [it for each in found for it in leaves(*each) if it[0] not in _NOT_SET]


def _cut(text: str) -> str:
    return text[:VALUE_CHARS_MAX] + "…" * (len(text) > VALUE_CHARS_MAX)


def _sort_of(row: ServiceInstance) -> object:
    return row.tags, tuple(sorted(row.meta.items()))


def grant_of(record: Record) -> tuple[str, str]:
    """Return user and host for the token of a grant; empty texts for other records."""
    words = record.detail.split(" ") if record.kind == "token" else []
    return (words[1], words[3]) if words[::2] == ["user", "on"] and len(words) == 4 else ("", "")
