"""Causes of changes that follow from their actors, or from other rows of the same command.

`apply` names the causes of its other side effects itself: see `Changes.because`.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.changes import Action, Cause
from raftreg.core.history.origin import Actor
from raftreg.core.history.why import check_text
from raftreg.model import SERF_HEALTH, Check, Node, ServiceInstance, Status

HOST_REMOVED: Final = Cause("its host was removed")
_CHECKS_NAMED_MAX: Final = 3
_CRITICAL_TOO_LONG: Final = "DeregisterCriticalServiceAfter passed"
#: Texts for `Actor.cause`. Other words are not shown without the actor: a client can report any.
_OF_CHANGES: Final = {
    "anti-entropy": "the catalog differed from the agent's state",
    "chaos experiment": "a chaos experiment",
    "closed port": "its port was closed",
    "config_entries_dir": "a file in config_entries_dir",
    "definition file": "the agent read its definition files",
    "first use": "its first use",
    "program ended": "its `raftreg run` died",
    "renewal": "its renewal was due",
    "rollout": "a rollout",
    "shutdown": "the agent stopped",
    "TTL expired": "its TTL expired",
}
#: The same for deletions, by `Actor.cause` and the kind of the record.
_OF_DELETIONS: Final = {
    ("timeout", "instance"): _CRITICAL_TOO_LONG,
    ("external check", "node"): "its probe failed for too long",
    ("lease expired", "node"): "the agent was silent for too long",
    ("upkeep", "node"): "the server is no longer a member of the cluster",
    ("upkeep", "token"): "it expired, or was unused for too long",
}


def of_actor(actor: Actor, kind: str, action: Action) -> Cause | None:
    """Return the cause of a change that no request has asked for; None if it is unknown."""
    word = _word(actor)
    text = (action == "deleted" and _OF_DELETIONS.get((word, kind))) or _OF_CHANGES.get(word)
    return Cause(text) if text else None


def of_failed_check(check: Check) -> Cause:
    """Return the cause of the end of a session whose check is critical.

    The text has no output: an erasure of the check's service does not reach the records of keys.
    """
    is_mode = is_maintenance(check.check_id)
    text = "maintenance" if is_mode else check_text(replace(check, output=""), " failed")
    if check.check_id == SERF_HEALTH and not check.service_id:
        return Cause(text)
    service = [("service", check.service_name)] if check.service_name else []
    return Cause("a check failed", text, (("session", check.node), ("node", check.node), *service))


class Removals:
    """The rows of the catalog that one command has deleted."""

    def __init__(self, rows: Iterable[object]) -> None:
        self._hosts: set[str] = set()
        self._instances: set[tuple[str, str]] = set()
        self._critical: dict[tuple[str, str], list[Check]] = defaultdict(list)
        for row in rows:
            match row:
                case Node():
                    self._hosts.add(row.name)
                case ServiceInstance():
                    self._instances.add((row.node, row.id))
                case Check(status=Status.CRITICAL) if not is_maintenance(row.check_id):
                    self._critical[row.node, row.service_id].append(row)

    def cause_of(self, row: ServiceInstance | Check, actor: Actor) -> Cause | None:
        """Return the cause of a row's deletion; None if the other rows do not explain it."""
        if row.node in self._hosts:
            first = of_actor(actor, "node", "deleted")
            return first.leading_to(HOST_REMOVED.text) if first else HOST_REMOVED
        if isinstance(row, Check):
            has_lost = (row.node, row.service_id) in self._instances
            return Cause("its instance was removed") if has_lost else None
        checks = self._critical[row.node, row.id][:_CHECKS_NAMED_MAX]
        if checks and _word(actor) in ("timeout", "external check"):
            failures = "; ".join(check_text(each, " failed") for each in checks)
            return Cause(failures).leading_to(_CRITICAL_TOO_LONG)
        return None


def _word(actor: Actor) -> str:
    return actor.cause or (actor.reported.cause if actor.reported else "")
