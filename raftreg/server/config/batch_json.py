"""Batches of configuration changes, and restores of earlier versions. Pure."""

from collections.abc import Iterator
from contextvars import copy_context
from typing import Annotated, Any, TypedDict

import msgspec
from msgspec import Meta as Limits

from raftreg.core import reads
from raftreg.core.commands import ConfigDelete, ConfigSet
from raftreg.core.config.entries import OPERATIONS_MAX
from raftreg.core.config.entries.rollout import ROLLOUT, RolloutState
from raftreg.core.config.entry_history import HIDDEN_SECRET, SECRETS, Version, body_of, in_force
from raftreg.core.config.owners import owner_of, with_owner
from raftreg.core.patterns import ENTRY_INSTRUCTIONS_MAX, pattern_budget
from raftreg.core.results import quoted
from raftreg.core.state import State
from raftreg.errors import InvalidRequest, NotFound, RaftregError
from raftreg.mesh.rollout.declared import Operation
from raftreg.mesh.rollout.entries import ROUTING, read_rollout
from raftreg.mesh.rollout.rollback_plan import last_change, plan_undo
from raftreg.model import ConfigEntry
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.config.body import config_entry, known_kind
from raftreg.server.config.json import version_json


class EntryKey(TypedDict):
    """Identifies an entry."""

    Kind: str
    Name: str


class EntryRevision(TypedDict):
    """Identifies a version of an entry. Revision 0 means that the entry did not exist."""

    Kind: str
    Name: str
    Revision: Annotated[int, Limits(ge=0, le=2**63 - 1)]


class OperationBody(TypedDict, total=False):
    """An operation: `Write` (an entry), `Delete` or `Restore`. `Cas` requires this ModifyIndex."""

    Write: dict[str, Any]
    Delete: EntryKey
    Restore: EntryRevision
    Cas: Annotated[int, Limits(ge=0, le=2**63 - 1)]


class BatchBody(TypedDict):
    """Operations that are applied together or not at all. Their order has no effect."""

    Operations: Annotated[list[OperationBody], Limits(min_length=1, max_length=OPERATIONS_MAX)]


def operations(obj: object, state: State) -> Iterator[Operation]:
    """Read a `BatchBody`, each operation on demand.

    Args:
        obj: The decoded JSON.
        state: State with the versions for restores.

    Raises:
        InvalidRequest: An operation is invalid. The text contains its index.
        NotFound: A version does not exist.
    """
    body = convert(BatchBody, obj, Rules.WEAK)
    with pattern_budget(ENTRY_INSTRUCTIONS_MAX):
        run = copy_context().run  # other requests run between the operations, without this budget
    return (run(_with_index, at, each, state) for at, each in enumerate(body["Operations"]))


def version_at(
    state: State, kind: str, name: str, revision: int
) -> tuple[Version, ConfigEntry | None]:
    """Return the version of an entry that was valid at an index.

    Args:
        state: The state.
        kind: Kind of the entry.
        name: Name of the entry.
        revision: The index.

    Returns:
        The version, and the entry at that time; None if the version is a deletion.

    Raises:
        NotFound: The version is unknown. The text contains the oldest known one.
    """
    entry = state.config.get((kind, name))
    versions = reads.config_versions(state, kind, name).value
    found = in_force(versions, revision) if revision <= state.index else None
    if found is None:
        known = f"the oldest known is {versions[-1].revision}" if versions else "it has none"
        raise NotFound(f"{kind} {quoted(name)} has no version of revision {revision}: {known}")
    body = body_of(found, entry)
    if body is None:
        return found, None
    created, modified = found.create_index, found.revision
    return found, ConfigEntry(
        kind=kind, name=name, body=body, create_index=created, modify_index=modified
    )


def restore_operation(state: State, kind: str, name: str, revision: int) -> Operation:
    """Return the operation that restores an entry to its version at an index. 0 deletes the entry.

    Args:
        state: The state.
        kind: Kind of the entry.
        name: Name of the entry.
        revision: The index.

    Raises:
        NotFound: The version is unknown.
        InvalidRequest: The version is invalid today, or contained a secret, which is not stored.
    """
    if not revision:
        return ConfigDelete(kind=kind, name=name, restored=0)
    version, entry = version_at(state, kind, name, revision)
    if entry is None:
        return ConfigDelete(kind=kind, name=name, restored=version.revision)
    for field in SECRETS.get(kind, ()):
        if field not in entry.body:
            raise InvalidRequest(
                f"{kind} {quoted(name)}: {field} of earlier versions is not stored"
            )
    # An earlier version of the program may have accepted more.
    again = config_entry({**entry.body, "Kind": kind, "Name": name})
    # The owner is that of today: the files would not prune an entry without it.
    body = with_owner(again.body, owner_of(state.config.body(kind, name)) or owner_of(again.body))
    return ConfigSet(entry=msgspec.structs.replace(again, body=body), restored=version.revision)


class Rollback(msgspec.Struct, frozen=True):
    """The undo of the last change of a service's router, splitter and resolver.

    Attributes:
        last_change: Revision of the newest change of these entries.
        operations: The writes, each with the present ModifyIndex of its entry. Empty if the change
            is the undo of a rollout, which stays: the rejected version would get calls again.
    """

    last_change: int
    operations: tuple[Operation, ...]


def rollback_of(state: State, service: str) -> Rollback:
    """Plan the undo of the last change of a service's routing.

    Raises:
        NotFound: No earlier version is known.
        Conflict: See `plan_undo`.
        InvalidRequest: The earlier version is invalid today.
    """
    known = {
        kind: [version_json(each) for each in reads.config_versions(state, kind, service).value]
        for kind in ROUTING
    }
    entries = {kind: state.config.get((kind, service)) for kind in ROUTING}
    present = {kind: None if entry is None else entry.body for kind, entry in entries.items()}

    def body_at(kind: str, revision: int) -> dict[str, Any] | None:
        entry = version_at(state, kind, service, revision)[1] if revision else None
        if entry is None:
            return None
        return with_owner(entry.body, owner_of(present[kind]) or owner_of(entry.body))

    undo = plan_undo(service, known, present, body_at)
    if undo is None:
        raise NotFound(
            f"no earlier version of the router, splitter or resolver of {quoted(service)} is left"
        )
    if _is_undo_of_rollout(state, service, undo.undone):
        return Rollback(last_change(known), ())
    found: list[Operation] = []
    for kind, body in undo.bodies.items():
        entry, origin = entries[kind], undo.origins[kind]
        cas = 0 if entry is None else entry.modify_index
        if body is None:
            found.append(ConfigDelete(kind=kind, name=service, restored=origin, cas=cas))
        else:
            again = config_entry({**body, "Kind": kind, "Name": service})
            found.append(ConfigSet(entry=again, restored=origin, cas=cas))
    return Rollback(last_change(known), tuple(found))


def _is_undo_of_rollout(state: State, service: str, revision: int) -> bool:
    """Return whether a rollout took the calls from its new version at a revision."""
    if not is_of_rollout(state, service, revision):
        return False
    entry = version_at(state, ROLLOUT, service, revision)[1]
    rollout = None if entry is None else read_rollout(entry.body)
    return rollout is not None and rollout.state is RolloutState.UNDONE


def is_of_rollout(state: State, service: str, revision: int) -> bool:
    """Return whether a rollout changed the routing of a service at a revision.

    Rollouts write their own entry together with the routing.
    """
    versions = reads.config_versions(state, ROLLOUT, service).value
    return any(version.revision == revision for version in versions)


def _with_index(at: int, given: OperationBody, state: State) -> Operation:
    """Parse an operation with its `Cas`.

    Errors keep their type and start with the position `at`.
    """
    try:
        found = _operation(given, state)
    except RaftregError as error:
        raise type(error)(f"Operations[{at}]: {error.message}") from error
    return msgspec.structs.replace(found, cas=given.get("Cas"))


def _operation(given: OperationBody, state: State) -> Operation:
    """Parse an operation without its `Cas`.

    A restore becomes the write or deletion that it causes.
    """
    if len(given.keys() - {"Cas"}) != 1:
        raise InvalidRequest("give one of Write, Delete and Restore")
    if "Write" in given:
        return ConfigSet(entry=_with_secrets(config_entry(given["Write"]), state))
    if "Delete" in given:
        key = given["Delete"]
        return ConfigDelete(kind=known_kind(key["Kind"]), name=key["Name"])
    version = given["Restore"]
    return restore_operation(
        state, known_kind(version["Kind"]), version["Name"], version["Revision"]
    )


def _with_secrets(entry: ConfigEntry, state: State) -> ConfigEntry:
    """Return an entry with the stored secrets in place of their placeholders."""
    stored = state.config.body(entry.kind, entry.name) or {}
    hidden = (each for each in SECRETS.get(entry.kind, ()) if entry.body.get(each) == HIDDEN_SECRET)
    kept = {field: stored[field] for field in hidden if field in stored}
    return msgspec.structs.replace(entry, body=entry.body | kept)
