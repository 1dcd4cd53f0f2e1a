"""Edits of several configuration entries, which become one batch with check-and-set. Pure."""

import shlex
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from copy import deepcopy
from typing import Any, Final

from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.entries import SERVICE_DEFAULTS, SERVICE_INTENTIONS
from raftreg.core.config.entry_table import ConfigTable, Key
from raftreg.core.config.intentions import WILDCARD, Intention
from raftreg.core.datacenters.directory import LOCAL
from raftreg.errors import Conflict
from raftreg.model import ConfigEntry

Json = dict[str, Any]
_NO_BODY: Final = ("Kind", "Name", "CreateIndex", "ModifyIndex")


class Draft:
    """Copies of entries to edit, with the sentences that describe the edits.

    Args:
        read: Entries as the API returns them; {} for a missing entry.

    Attributes:
        done: A sentence for each edit.
        warnings: Sentences for stderr.
    """

    def __init__(self, read: Mapping[Key, Json]) -> None:
        self._read = {(kind, fold(name)): each for (kind, name), each in read.items()}
        self._names = {(kind, fold(name)): e.get("Name", name) for (kind, name), e in read.items()}
        self._bodies = {key: deepcopy(_body(each)) for key, each in self._read.items()}
        self.done: list[str] = []
        self.warnings: list[str] = []

    def body(self, kind: str, name: str) -> Json:
        """Return the fields of an entry that was read. An entry without fields is deleted."""
        return self._bodies[kind, fold(name)]

    def operations(self) -> list[Json]:
        """Return the operations for the changed entries."""
        found = []
        for key, body in self._bodies.items():
            if body != _body(self._read[key]):
                named = {"Kind": key[0], "Name": self._names[key]}
                change = {"Write": named | body} if body else {"Delete": named}
                found.append(change | {"Cas": self._read[key].get("ModifyIndex", 0)})
        return found

    def table(self) -> ConfigTable:
        """Return the edited entries."""
        return ConfigTable(
            ConfigEntry(kind=key[0], name=self._names[key], body=body)
            for key, body in self._bodies.items()
            if body
        )

    def set_protocol(self, service: str, protocol: str) -> None:
        """Set the protocol in the defaults of a service."""
        self.body(SERVICE_DEFAULTS, service)["Protocol"] = protocol
        self.done.append(f"Set the protocol of {service} to {protocol}.")

    def covering(self, callers: Iterable[str], service: str) -> dict[str, list[Intention]]:
        """Return the intentions for the calls of each local caller, the deciding one first."""
        table = self.table()
        found = intentions.matching_destination(table, service)
        local = intentions.for_datacenter(table, found, LOCAL)
        places: defaultdict[str, set[int]] = defaultdict(set)
        for at, each in enumerate(local):
            places[fold(each.source)].add(at)
        return {
            caller: [local[at] for at in sorted(places[fold(caller)] | places[WILDCARD])]
            for caller in callers
        }

    def allow(self, callers: Iterable[str], service: str, mark: str) -> None:
        """Create an intention with the description `mark` for each caller that none allows by name.

        Rules for single requests stay in force.

        Raises:
            Conflict: An intention denies a caller by name, or the entry can't be written.
        """
        named: dict[str, str] = {}
        for caller in callers:
            named.setdefault(fold(caller), caller)
        # The intention for `*` covers the others, so it comes first.
        for group in [named.pop(WILDCARD)] if WILDCARD in named else [], named.values():
            found = self.covering(group, service)
            new = [caller for caller in group if self._lacks_allow(caller, service, found[caller])]
            self._create(new, service, "allow", mark)

    def _lacks_allow(self, caller: str, service: str, covering: Sequence[Intention]) -> bool:
        """Return whether `allow` has to create an intention; warn or raise as it describes."""
        first = covering[0] if covering else None
        named = [each for each in covering if each.source != WILDCARD or caller == WILDCARD]
        own = next((each for each in named if {each.source, each.destination} != {WILDCARD}), None)
        if first and first.permissions:
            self.warnings.append(
                f"The intention {first.caller} => {first.destination} decides which requests "
                f"{caller} may send to {service}."
            )
        elif first and own and own.action == "deny":
            if first.action != "allow":
                raise Conflict(
                    f"the intention {own.caller} => {own.destination} denies these calls. To allow "
                    f"them, run `raftreg intention create --replace "
                    f"{shlex.join([own.caller, service])}` first"
                )
        else:
            return first is None or first is not own
        return False

    def deny_others(self, service: str, mark: str) -> None:
        """Deny the callers of a service that no intention for it names, as `allow` allows one.

        Raises:
            Conflict: An intention for this service allows them, or the entry can't be written.
        """
        first = next(iter(self.covering([WILDCARD], service)[WILDCARD]), None)
        if first is None or first.destination == WILDCARD:
            self._create([WILDCARD], service, "deny", mark)
        elif first.action == "allow":
            raise Conflict(
                f"the intention {first.caller} => {service} allows every service: first run "
                f"`raftreg intention create --deny --replace {shlex.join([first.caller, service])}`"
            )

    def _create(self, callers: Sequence[str], service: str, action: str, mark: str) -> None:
        if not callers:
            return
        sources = self.body(SERVICE_INTENTIONS, service).setdefault("Sources", [])
        denies = action == "deny"
        if _have_ids(sources):
            words = shlex.join([*(["--deny"] if denies else []), callers[0], service])
            raise Conflict(
                f"intentions for {service} have ids, which a write of their entry would "
                f"remove: run `raftreg intention create {words}` first"
            )
        sources += [{"Name": each, "Action": action, "Description": mark} for each in callers]
        others = ", which denies all other callers" if denies else ""
        self.done += [f"Created the intention {each} => {service}{others}." for each in callers]

    def revoke(self, service: str, mark: str) -> None:
        """Delete the intentions for a service that were created with a mark, and are unchanged."""
        body = self.body(SERVICE_INTENTIONS, service)
        sources = body.get("Sources", [])
        marked = [each for each in sources if each.get("Description") == mark]
        own = [s for s in marked if s.get("Action") == "allow" or s["Name"] == WILDCARD]
        if own and _have_ids(sources):
            self.warnings.append(f"The intentions for {service} stay, as some of them have ids.")
        elif own:
            self.done += [f"Deleted the intention {each['Name']} => {service}." for each in own]
            deleted = set(map(id, own))
            body["Sources"] = [each for each in sources if id(each) not in deleted]
            if not body["Sources"]:
                body.clear()


def _body(entry: Json) -> Json:
    return {field: value for field, value in entry.items() if field not in _NO_BODY}


def _have_ids(sources: Iterable[Json]) -> bool:
    return any(each.get("LegacyID") for each in sources)
