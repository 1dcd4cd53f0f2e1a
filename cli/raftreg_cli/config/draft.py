"""Edits of several configuration entries, which become one batch with check-and-set. Pure."""

import shlex
from collections.abc import Iterable, Mapping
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

    def covering(self, caller: str, service: str) -> list[Intention]:
        """Return the intentions for the calls of a local caller, the deciding one first."""
        table = self.table()
        found = intentions.matching_destination(table, service)
        local = intentions.for_datacenter(table, found, LOCAL)
        return [each for each in local if fold(each.source) in (fold(caller), WILDCARD)]

    def allow(self, caller: str, service: str, mark: str) -> None:
        """Create an intention with the description `mark`, unless one for the caller allows it.

        Rules for single requests stay in force.

        Raises:
            Conflict: An intention denies this caller by name, or the entry can't be written.
        """
        covering = self.covering(caller, service)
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
        elif first is None or first is not own:
            self._create(caller, service, "allow", mark)

    def deny_others(self, service: str, mark: str) -> None:
        """Deny the callers of a service that no intention for it names, as `allow` allows one.

        Raises:
            Conflict: An intention for this service allows them, or the entry can't be written.
        """
        first = next(iter(self.covering(WILDCARD, service)), None)
        if first is None or first.destination == WILDCARD:
            self._create(WILDCARD, service, "deny", mark)
        elif first.action == "allow":
            raise Conflict(
                f"the intention {first.caller} => {service} allows every service: first run "
                f"`raftreg intention create --deny --replace {shlex.join([first.caller, service])}`"
            )

    def _create(self, caller: str, service: str, action: str, mark: str) -> None:
        sources = self.body(SERVICE_INTENTIONS, service).setdefault("Sources", [])
        denies = action == "deny"
        if _have_ids(sources):
            words = shlex.join([*(["--deny"] if denies else []), caller, service])
            raise Conflict(
                f"intentions for {service} have ids, which a write of their entry would "
                f"remove: run `raftreg intention create {words}` first"
            )
        sources.append({"Name": caller, "Action": action, "Description": mark})
        others = ", which denies all other callers" if denies else ""
        self.done.append(f"Created the intention {caller} => {service}{others}.")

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
            body["Sources"] = [each for each in sources if each not in own]
            if not body["Sources"]:
                body.clear()


def _body(entry: Json) -> Json:
    return {field: value for field, value in entry.items() if field not in _NO_BODY}


def _have_ids(sources: Iterable[Json]) -> bool:
    return any(each.get("LegacyID") for each in sources)
