"""Requests about rollouts: what they ask for, and what they need of the state. Pure."""

from typing import Any, Final

from raftreg.core import reads
from raftreg.core.config.entries import SERVICE_RESOLVER, SERVICE_SPLITTER
from raftreg.core.config.entries.rollout import (
    COLD_START_S,
    ROLLOUT,
    STEPS,
    STEPS_MAX,
    STEPS_MIN,
    Rollout,
    RolloutLimits,
    RolloutState,
)
from raftreg.core.config.entry_history import body_of, in_force
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.state import State
from raftreg.durations import timestamp
from raftreg.errors import Conflict, InvalidRequest, NotFound
from raftreg.mesh.chaos.gates import open_experiment
from raftreg.mesh.rollout.entries import Bodies, StoredRollout, read_rollout, stored_rollouts
from raftreg.mesh.rollout.rollout_json import RevisionJson, StartJson
from raftreg.mesh.rollout.routing import without_legs
from raftreg.mesh.settings_reader import read_settings
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.filter import compile_filter
from raftreg.schema.filter_fields import HEALTH_ENTRY

#: Rollouts that may run at a time.
ROLLOUTS_MAX: Final = 100
_HTTP: Final = frozenset({"http", "http2", "grpc"})


def new_rollout(obj: object) -> Rollout:
    """Read a `StartJson`.

    Raises:
        InvalidRequest: A field is invalid.
    """
    body = convert(StartJson, obj, Rules.WEAK)
    compile_filter(body.get("Filter", ""), HEALTH_ENTRY)
    steps = tuple(map(float, body.get("Steps", STEPS)))
    if steps[-1] != 100:
        steps = (*steps, 100.0)
    rising = all(low < high for low, high in zip((0.0, *steps), steps, strict=False))
    if not (rising and STEPS_MIN <= len(steps) <= STEPS_MAX):
        raise InvalidRequest(
            f"Steps: {STEPS_MIN} to {STEPS_MAX} rising shares are needed, such as 1, 10, 50, 100"
        )
    given = body.get("Limits", {})
    limits = read_settings(RolloutLimits, given, "Limits")
    return Rollout(
        number=0,
        state=RolloutState.JUDGING,
        new=body["New"],
        filter=body.get("Filter", ""),
        steps=steps,
        limits=limits,
        cold_start_s=limits.warm_up_s if "WarmUp" in given else COLD_START_S,
    )


def check_ended(old: StoredRollout | None) -> None:
    """Raise `Conflict` if a rollout runs."""
    if old is not None and old.rollout.runs:
        raise Conflict(
            f'a rollout of "{old.service}" to "{old.rollout.new}" is at {old.rollout.share:g} %: '
            "undo or promote it first"
        )


def check_start(state: State, service: str, old: StoredRollout | None) -> None:
    """Check that a rollout of a service can start.

    Raises:
        Conflict: A rollout runs, or there are too many.
        InvalidRequest: The versions of this service can't be compared.
    """
    check_ended(old)
    if number := open_experiment(state.config, service):
        raise Conflict(f'experiment {number} hits "{service}" now: raftreg chaos stop {number}')
    if sum(each.rollout.runs for each in stored_rollouts(state.config)) >= ROLLOUTS_MAX:
        raise Conflict(f"{ROLLOUTS_MAX} rollouts run already")
    protocol = state.config.protocol(service)
    if protocol not in _HTTP:
        raise InvalidRequest(
            f'service "{service}" speaks {protocol} by its configuration, and only http can be '
            "split"
        )


def is_sticky(table: ConfigTable, service: str) -> bool:
    """Return whether all calls of a user, or the like, go to the same version of a service."""
    shared, own = table.proxy_defaults(), table.defaults(service)
    return bool({**shared.get("Raftreg", {}), **own.get("Raftreg", {})}.get("Sticky"))


def routing_at(state: State, service: str, revision: int) -> Bodies:
    """Return the splitter and the resolver of a service as of an index.

    Raises:
        NotFound: The version is no longer kept, or the index is in the future.
    """
    found: dict[str, dict[str, Any] | None] = {}
    for kind in (SERVICE_SPLITTER, SERVICE_RESOLVER):
        name = state.config.spelling(kind, service)
        versions = reads.config_versions(state, kind, name).value
        version = in_force(versions, revision)
        if revision > state.index or (version is None and versions and not versions[-1].is_first):
            raise NotFound(f"the {kind} of {service!r} has no version of revision {revision}")
        entry = state.config.get((kind, name))
        found[kind] = None if version is None else body_of(version, entry)
    if (splitter := found[SERVICE_SPLITTER]) is not None:
        found[SERVICE_SPLITTER] = without_legs(splitter)
    return found


def rollout_history(state: State, service: str) -> list[RevisionJson]:
    """Return the changes of a service's rollouts, the newest first."""
    name = state.config.spelling(ROLLOUT, service)
    entry = state.config.get((ROLLOUT, name))
    rows = []
    for version in reads.config_versions(state, ROLLOUT, name).value:
        rollout = read_rollout(body_of(version, entry))
        if rollout is None:
            continue
        rows.append(
            RevisionJson(
                Revision=version.revision,
                Number=rollout.number,
                State=rollout.state.value,
                New=rollout.new,
                Share=rollout.share,
                Reason=rollout.reason,
                Author=version.stamp.author,
                Message=version.stamp.message,
                Time=timestamp(version.stamp.written_ms),
            )
        )
    return rows
