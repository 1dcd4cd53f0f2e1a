"""Conditions under which a fault may begin and go on. Pure.

A fault needs the agreement of three parties: the owner of the service, the host and the cluster.
"""

import shlex
from collections.abc import Iterator
from datetime import datetime
from typing import Any, Final

import msgspec

from raftreg.core import reads
from raftreg.core.catalog.rows import mesh_service
from raftreg.core.catalog.sidecars import paired
from raftreg.core.changes import fold
from raftreg.core.config.entries.chaos import (
    CLUSTER,
    EXPERIMENT,
    ChaosSettings,
    ClusterAgreement,
    Experiment,
    FaultKind,
    ObjectiveSettings,
    State,
)
from raftreg.core.config.entries.settings import MeshConfigError, Settings
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.mesh import reads as mesh_reads
from raftreg.core.reads import ServiceEntry
from raftreg.core.state import State as Registry
from raftreg.errors import InvalidRequest
from raftreg.mesh.chaos.hours import parse_hours, time_zone
from raftreg.mesh.chaos.measure import ServiceCalls, why_missed
from raftreg.mesh.chaos.orders import CALLS_OUT, HostReport
from raftreg.mesh.chaos.targets import OF_THE_AGENT, may_be_hit
from raftreg.mesh.rollout.entries import stored_rollout
from raftreg.mesh.settings_reader import healthy_min, read_settings
from raftreg.model import SERF_HEALTH, ServiceInstance, Status

#: Experiments of the whole cluster at a time.
OPEN_MAX: Final = 3
CALLS_PER_SECOND_MIN: Final = 1.0
#: Kinds of faults that the instance's sidecar carries out.
OF_THE_SIDECAR: Final = frozenset({FaultKind.DELAY, FaultKind.ERRORS}) | CALLS_OUT
#: Keys of open alarms. They have a TTL, so an alarm manager that is gone blocks nothing for long.
ALARMS: Final = "raftreg/alarms/"


# -- entries ---------------------------------------------------------------------------------------


def experiments(table: ConfigTable) -> dict[str, Experiment]:
    """Return all experiments by number, the oldest first. Those of a newer version are missing."""
    found = {name: each for name in table.names(EXPERIMENT) if (each := experiment(table, name))}
    return dict(sorted(found.items(), key=lambda item: table[EXPERIMENT, item[0]].create_index))


def experiment(table: ConfigTable, number: str) -> Experiment | None:
    """Return an experiment; None if there is none, or one of a newer version."""
    entry = table.get((EXPERIMENT, number))
    if entry is None or number == CLUSTER:
        return None
    try:
        return msgspec.convert(entry.body, Experiment)
    except msgspec.ValidationError:
        return None


def unfinished(table: ConfigTable) -> dict[str, Experiment]:
    """Return the experiments that are neither refused nor done, by number, the oldest first.

    Only these are decoded: there are up to 500 others.
    """
    over = (State.REFUSED.value, State.DONE.value)
    rows = [
        entry
        for entry in table.of_kind(EXPERIMENT)
        if entry.name != CLUSTER and entry.body.get("State") not in over
    ]
    rows.sort(key=lambda entry: entry.create_index)
    return {entry.name: each for entry in rows if (each := experiment(table, entry.name))}


def open_experiment(table: ConfigTable, service: str) -> str:
    """Return the number of an experiment that may hit a service now; "" for none."""
    for number, each in unfinished(table).items():
        if each.is_open and fold(each.service) == fold(service):
            return number
    return ""


def cluster_agreement(table: ConfigTable) -> ClusterAgreement:
    """Return the cluster's agreement; without an entry it is missing."""
    entry = table.get((EXPERIMENT, CLUSTER))
    try:
        return (
            ClusterAgreement() if entry is None else msgspec.convert(entry.body, ClusterAgreement)
        )
    except msgspec.ValidationError:
        return ClusterAgreement()


def chaos_settings(table: ConfigTable, service: str) -> ChaosSettings:
    """Return the agreement of a service's owner; without an entry it is missing."""
    return _group(table, service, "Chaos", ChaosSettings())


def objective(table: ConfigTable, service: str) -> ObjectiveSettings:
    """Return the objective of a service, or the default one."""
    return _group(table, service, "Objective", ObjectiveSettings())


def _group[S: Settings](table: ConfigTable, service: str, name: str, default: S) -> S:
    block: Any = table.defaults(service).get("Raftreg") or {}
    try:
        return read_settings(type(default), block.get(name) or {}, f"Raftreg.{name}")
    except MeshConfigError:  # possible after the restore of an old snapshot
        return default


def instances(registry: Registry, service: str) -> list[ServiceEntry]:
    """Return the instances of a service that may be hit.

    A sidecar stands for its program if no instance of the service is registered with the program's
    port on that host.
    """
    catalog = registry.catalog
    found = reads.health_service(catalog, service).value
    ports = {(each.service.node, each.service.port) for each in found}
    sidecars = [
        each
        for each in mesh_reads.health_connected(catalog, service).value
        if (port := each.service.proxy.get("LocalServicePort"))
        and (each.service.node, port) not in ports
    ]
    return [each for each in (*found, *sidecars) if may_be_hit(each.service)]


def call_keys(registry: Registry, service: str) -> dict[tuple[str, str], set[str]]:
    """Return the keys under which callers report each instance, by its host and id."""
    return {
        (row.node, row.id): {f"{each.node}/{each.id}" for each in (row, *beside)}
        for row, beside in filter(None, paired(registry.catalog, service))
    }


def service_of(row: ServiceInstance) -> str:
    """Return the service to which an instance or a sidecar belongs; "" for a gateway."""
    return mesh_service(row) if row.kind else row.name


# -- agreements ------------------------------------------------------------------------------------


def missing_agreements(
    registry: Registry, wanted: Experiment, host: HostReport | None, now_ms: int
) -> Iterator[str]:
    """Yield a sentence for each party that has not agreed, with the way to do so."""
    kind = wanted.fault.kind
    owner = chaos_settings(registry.config, wanted.service)
    if not owner.enabled:
        yield (
            f'the owner of "{wanted.service}" has not agreed: set Raftreg.Chaos.Enabled in its '
            f"service-defaults: raftreg chaos allow {shlex.quote(wanted.service)}"
        )
    elif kind not in owner.faults:
        yield (
            f'the owner of "{wanted.service}" has not agreed to {kind.value}: add it to '
            "Raftreg.Chaos.Faults in its service-defaults"
        )
    if host is None and not _is_alive(registry, wanted.node):
        yield f"{wanted.node} is away: no agent renews its lease"
    elif host is None or not host.faults:
        yield f"{wanted.node} has not agreed: set enabled = true in [chaos] of its agent's file"
    elif kind.value not in host.faults:
        yield (
            f"{wanted.node} has not agreed to {kind.value}: add it to faults in [chaos] of its "
            "agent's file"
        )
    cluster = cluster_agreement(registry.config)
    if not cluster.enabled or 0 < cluster.until_ms <= now_ms:
        yield "the cluster has not agreed: `raftreg chaos on`"


def _is_alive(registry: Registry, node: str) -> bool:
    """Return whether the lease of a host holds."""
    checks = registry.catalog.checks_of_node_itself(node)
    return any(each.check_id == SERF_HEALTH and each.status is Status.PASSING for each in checks)


def running_rollout(registry: Registry, service: str) -> Iterator[str]:
    """Yield a sentence if a rollout of the service runs: its calls are being compared."""
    rollout = stored_rollout(registry.config, service)
    if rollout is not None and rollout.rollout.runs:
        yield f'a rollout of "{service}" is at {rollout.rollout.share:g} %'


# -- gates -----------------------------------------------------------------------------------------


def is_registered(registry: Registry, wanted: Experiment) -> bool:
    """Return whether the instance still exists and belongs to the service."""
    row = registry.catalog.service(wanted.node, wanted.instance)
    return row is not None and may_be_hit(row) and fold(service_of(row)) == fold(wanted.service)


def spare(registry: Registry, wanted: Experiment) -> int:
    """Return the healthy instances above the required ones, without the one that is hit."""
    others = _healthy(registry, wanted.service) - {(wanted.node, wanted.instance)}
    return len(others) - _required(registry.config, wanted.service)


def _required(table: ConfigTable, service: str) -> int:
    return max(chaos_settings(table, service).healthy_min, healthy_min(table, service) or 0)


def closed_gates(
    registry: Registry,
    number: str,
    wanted: Experiment,
    host: HostReport | None,
    calls: ServiceCalls,
    now_s: float,
    now_ms: int,
) -> Iterator[str]:
    """Yield the reasons why a fault must not begin now, apart from missing agreements.

    Args:
        registry: The present state.
        number: Number of the experiment; "" if it has none yet.
        wanted: The experiment.
        host: Last report of its host.
        calls: Calls to the service.
        now_s: Monotonic time.
        now_ms: Wall time.
    """
    service = wanted.service
    if not is_registered(registry, wanted):
        yield f'"{service}" has no instance "{wanted.instance}" on {wanted.node} any more'
        return
    yield from _unable(wanted, host)
    upstream = wanted.fault.upstream
    if upstream and not calls.has_called(upstream, now_s):
        yield f'"{service}" has not called "{upstream}" by a sidecar in the last minute'
    yield from _too_many(registry.config, number, wanted)
    yield from running_rollout(registry, service)
    if spare(registry, wanted) < 0:
        required = _required(registry.config, service)
        yield (
            f'{len(_healthy(registry, service))} healthy instances of "{service}"; '
            f"{required + 1} are needed to hit one (HealthyMin {required})"
        )
    yield from _outside_hours(cluster_agreement(registry.config), now_ms)
    if alarms := registry.kv.under(ALARMS).ends:
        yield f"an alarm is open: {alarms[0].removeprefix(ALARMS)}"
    if why := why_missed(calls.last_minute(now_s), objective(registry.config, service)):
        yield f'"{service}" misses its objective now: {why}'
    rate = sum(calls.per_second(now_s).values())
    if calls.seen_s(now_s) and rate < CALLS_PER_SECOND_MIN:
        yield f'"{service}" gets {rate:.1g} calls a second; at least 1 is needed to see an effect'


def is_able(wanted: Experiment, host: HostReport | None) -> bool:
    """Return whether a process on the host can carry out the fault."""
    return wanted.fault.kind in OF_THE_AGENT or wanted.fault.kind.value in _able(wanted, host)


def _able(wanted: Experiment, host: HostReport | None) -> tuple[str, ...]:
    return host.able.get(wanted.instance, ()) if host is not None else ()


def _unable(wanted: Experiment, host: HostReport | None) -> Iterator[str]:
    """Yield the reason if nobody can carry out the fault."""
    if is_able(wanted, host):
        return
    if wanted.fault.kind in OF_THE_SIDECAR:
        yield f'{wanted.instance} has no sidecar: "raftreg proxy" must run beside it'
    elif FaultKind.PAUSE.value in _able(wanted, host):
        yield (
            f'{wanted.instance} would not come back: use "raftreg run --restart", or set '
            "Restart=always in its systemd unit"
        )
    else:
        yield (
            f'{wanted.instance} was not started by "raftreg run" or "raftreg proxy": it can\'t be '
            "killed or paused"
        )


def _too_many(table: ConfigTable, number: str, wanted: Experiment) -> Iterator[str]:
    """Yield the reason if another experiment comes first.

    Of two that are being checked, the one with the lower number does.
    """
    known = unfinished(table)
    names = list(known)
    later = names[names.index(number) + 1 :] if number in known else []
    running = {
        name: each
        for name, each in known.items()
        if name != number and not (each.state is State.CHECKING and name in later)
    }
    for name, each in running.items():
        if fold(each.service) == fold(wanted.service):
            yield f'experiment {name} of "{wanted.service}" is not over'
            return
    if sum(each.is_open for each in running.values()) >= OPEN_MAX:
        yield f"{OPEN_MAX} experiments run already"


def _outside_hours(cluster: ClusterAgreement, now_ms: int) -> Iterator[str]:
    if not cluster.hours:
        return
    try:
        hours, zone = parse_hours(cluster.hours), time_zone(cluster.time_zone)
    except InvalidRequest as error:  # another server knows this time zone
        yield error.message
        return
    if not hours.include(datetime.fromtimestamp(now_ms / 1000, zone)):
        yield f"outside the hours for experiments ({cluster.hours} {cluster.time_zone})"


def _healthy(registry: Registry, service: str) -> set[tuple[str, str]]:
    """Return host and id of the healthy instances of a service."""
    return {
        (each.service.node, each.service.id)
        for each in instances(registry, service)
        if each.status is not Status.CRITICAL
    }
