"""Compares the instances that containers ask for with those of the agent. Pure.

All that the registrar must know after a restart is at the agent: metadata that marks an instance,
and a check with the state of its container.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from raftreg.model import Check, ServiceInstance, Status
from raftreg_cli.containers.container import Container
from raftreg_cli.containers.instances import Instance
from raftreg_cli.mistakes import Mistake

#: The engine whose registrar owns the instance.
ENGINE_META: Final = "raftreg-engine"
#: Id of the container, time of its start, and a hash of the registration, separated by spaces.
CONTAINER_META: Final = "raftreg-container"
#: The state of a container holds until the registrar reports another, also while that is down.
_TTL: Final = "87600h"


class Health(NamedTuple):
    """Status and output of the check that shows the state of a container."""

    status: Status
    output: str


_RUNNING: Final = Health(Status.PASSING, "")
_STOPPING: Final = Health(Status.CRITICAL, "The state of the container is stopping.")


class AgentState(NamedTuple):
    """Instances and checks of the agent, by id."""

    services: Mapping[str, ServiceInstance]
    checks: Mapping[str, Check]


class Change(NamedTuple):
    """The writes for one instance, in their order. Each is optional."""

    service_id: str
    subject: str
    deregister: bool = False
    register: dict[str, Any] | None = None
    health: Health | None = None


def state_check_id(service_id: str) -> str:
    """Return the id of the check that shows the state of an instance's container."""
    return f"container:{service_id}"


def plan(
    instances: Iterable[Instance],
    agent: AgentState,
    engine: str,
    *,
    stopping: Collection[str] = (),
    unread: Collection[str] = (),
    anew: bool = False,
) -> tuple[list[Change], list[Mistake]]:
    """Return the changes that give the agent these instances, and the conflicts of ids.

    Args:
        instances: The instances of all containers of a complete list.
        agent: The present state of the agent.
        engine: The mark of this registrar. Instances without it stay as they are.
        stopping: Ids of containers whose stop has begun.
        unread: Ids of containers that could not be inspected. Their instances stay as they are.
        anew: Register unchanged instances too.
    """
    rows = (row for row in agent.services.values() if not row.kind)  # sidecars inherit the mark
    owned = {row.id: row for row in rows if row.meta.get(ENGINE_META) == engine}
    taken = {key for key, row in owned.items() if _mark(row)[0] in unread}

    def precedence(instance: Instance) -> tuple[bool, bool, float]:
        container, row = instance.container, owned.get(instance.body["ID"])
        holds_id = row is not None and _mark(row)[0] == container.id
        return container.id in stopping, not holds_id, container.started_s

    changes, mistakes = [], []
    for instance in sorted(instances, key=precedence):
        container, service_id = instance.container, instance.body["ID"]
        if service_id in taken or _is_foreign(instance, agent, engine):
            holder = "another port or container" if service_id in taken else "another program"
            reason = f"{holder} has the id of port {instance.body['Port']}, which is not registered"
            mistakes.append(Mistake(container.subject, f"{reason}; set SERVICE_<port>_ID"))
            continue
        taken.add(service_id)
        health = _STOPPING if container.id in stopping else _health(container)
        change = _change(instance, health, agent, engine, anew=anew)
        if change.register or change.health:
            changes.append(change)
    gone = [Change(key, f"instance {key}", deregister=True) for key in owned if key not in taken]
    # Changes of health are more urgent than registrations.
    changes.sort(key=lambda change: change.register is not None)
    return gone + changes, mistakes


def _mark(row: ServiceInstance) -> tuple[str, ...]:
    return tuple(row.meta.get(CONTAINER_META, "").split(" "))


def _reported(service_id: str, agent: AgentState) -> Health | None:
    check = agent.checks.get(state_check_id(service_id))
    if check is None:
        return None
    return _RUNNING if check.status is Status.PASSING else Health(check.status, check.output)


def _health(container: Container) -> Health:
    state = container.state
    if state.status != "running":
        return Health(Status.CRITICAL, f"The state of the container is {state.status}.")
    if state.health and state.health.status in {"starting", "unhealthy"}:
        return Health(Status.CRITICAL, f"Its HEALTHCHECK says {state.health.status}.")
    return _RUNNING


def _is_foreign(instance: Instance, agent: AgentState, engine: str) -> bool:
    """Return whether the registration would replace an instance or a check of somebody else."""
    service_id = instance.body["ID"]
    for check_id in (state_check_id(service_id), f"service:{service_id}"):
        if check_id in agent.checks and agent.checks[check_id].service_id != service_id:
            return True
    row = agent.services.get(service_id)
    if row is None:
        return False
    return row.meta[ENGINE_META] != engine if ENGINE_META in row.meta else not instance.takes_over


def _change(
    instance: Instance, health: Health, agent: AgentState, engine: str, *, anew: bool
) -> Change:
    """Return the writes that an instance needs."""
    body, service_id = instance.body, instance.body["ID"]
    digest = hashlib.sha256(msgspec.json.encode(body)).hexdigest()[:16]
    mark = (instance.container.id, f"{instance.container.started_s:.6f}", digest)
    state_check = {
        "CheckID": state_check_id(service_id),
        "Name": "Container",
        "TTL": _TTL,
        "Status": health.status.value,
    }
    checks = [*body["Checks"], state_check]
    meta = body["Meta"] | {ENGINE_META: engine, CONTAINER_META: " ".join(mark)}
    row = agent.services.get(service_id)
    is_current = row is not None and _mark(row) == mark and not anew
    is_complete = all(check["CheckID"] in agent.checks for check in checks)
    # Checks outlast a new registration. The results of an earlier process must not.
    is_outdated = row is not None and ENGINE_META in row.meta and _mark(row)[:2] != mark[:2]
    reported = None if is_outdated else _reported(service_id, agent)
    return Change(
        service_id,
        instance.container.subject,
        deregister=is_outdated,
        register=None if is_current and is_complete else body | {"Meta": meta, "Checks": checks},
        health=None if health == (reported or _RUNNING) else health,
    )
