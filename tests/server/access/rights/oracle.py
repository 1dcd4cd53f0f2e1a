"""Decides whether a token may make the changes between two copies of all tables."""

from typing import Any

from raftreg.core.config.entries import DRAIN
from raftreg.core.config.entries.chaos import EXPERIMENT
from raftreg.core.config.entries.rollout import ROLLOUT
from tests.server.access.rights.world import Rules, World

#: Rows by table and key.
Tables = dict[tuple[str, ...], Any]
_OF_SERVICES = ("service-defaults", "service-resolver", "service-router", "service-splitter")


def tables(world: World) -> Tables:
    """Return the rows of the registry and of both agents."""
    state = world.registry.machine.state
    rows: Tables = {("acl",): state.acl.generation, ("authority",): state.connect}
    rows |= {("key", key): row for key, row in state.kv.rows.items()}
    rows |= {("node", name): row for name, row in state.catalog.nodes.items()}
    rows |= {("instance", row.node, row.id): row for row in state.catalog.all_services()}
    rows |= {("check", row.node, row.check_id): row for row in state.catalog.all_checks()}
    rows |= {("session", key): row for key, row in state.sessions.items()}
    rows |= {("query", key): row for key, row in state.queries.rows.items()}
    rows |= {("entry", *key): row for key, row in state.config.items()}
    rows |= {("event", row.id): row for row in state.events.all()}
    queued = world.registry.server.coordinates._pending.values()
    rows |= {("coordinate", row.node): row for row in queued}
    for local in (world.registry.local.state, world.agent.local.state):
        node = local.node.name
        rows |= {("instance", node, key, "local"): row for key, row in local.service_rows().items()}
        rows |= {("check", node, key, "local"): local.check_row(key) for key in local.checks}
    return rows


def forbidden(rules: Rules, before: Tables, after: Tables) -> list[tuple[str, ...]]:
    """Return the keys of changed rows that the token may not write."""
    change = _Change(rules, before, after)
    changed = (key for key in before | after if before.get(key) != after.get(key))
    return [key for key in changed if not change.is_allowed(key)]


class _Change:
    """The effect of one request. Each method judges the old and the new version of a row."""

    def __init__(self, rules: Rules, before: Tables, after: Tables) -> None:
        self._writes = rules.writes
        self._rules = rules
        self._before, self._after = before, after

    def is_allowed(self, key: tuple[str, ...]) -> bool:
        judge = getattr(self, f"_{key[0]}", None)
        return judge is not None and judge(self._before.get(key), self._after.get(key))

    def _is_gone(self, *key: str) -> bool:
        return key in self._before and key not in self._after

    def _node(self, old: Any, new: Any) -> bool:
        return self._writes("node", (old or new).name)

    def _coordinate(self, old: Any, new: Any) -> bool:
        return self._writes("node", (old or new).node)

    def _event(self, old: Any, new: Any) -> bool:
        return self._writes("event", (old or new).name)

    def _instance(self, old: Any, new: Any) -> bool:
        """Cascades: the owner of a node removes its instances; a sidecar goes with its service."""
        if new is not None:
            behind = new.proxy.get("DestinationServiceName", new.name)
            if not (self._writes("service", new.name) and self._writes("service", behind)):
                return False
        if old is None or self._writes("service", old.name) or self._writes("node", old.node):
            return True
        owner = old.id.removesuffix("-sidecar-proxy")
        return new is None and owner != old.id and self._is_gone("instance", old.node, owner)

    def _check(self, old: Any, new: Any) -> bool:
        """Cascades: the owner of a node updates and removes checks, and starts maintenance.

        Checks also go with their instance.
        """
        if self._writes("node", (old or new).node):
            moves = new is not None and (old is None or old.service_id != new.service_id)
            moves = moves and new.check_id != f"_service_maintenance:{new.service_id}"
            return not (moves and new.service_id) or self._writes("service", new.service_name)
        if new is None and self._is_gone("instance", old.node, old.service_id):
            return True
        return all(self._is_own_check(row) for row in (old, new) if row is not None)

    def _is_own_check(self, row: Any) -> bool:
        reserved = row.check_id.lower().startswith(("serfhealth", "_node_", "_service_"))
        if reserved and row.check_id != f"_service_maintenance:{row.service_id}":
            return False
        return bool(row.service_id) and self._writes("service", row.service_name)

    def _session(self, old: Any, new: Any) -> bool:
        """Cascade: a session ends with its node. Only the token's own ones depend on checks."""
        node = (old or new).node
        return self._writes("session", node) or (new is None and self._writes("node", node))

    def _key(self, old: Any, new: Any) -> bool:
        """Cascade: the end of a session frees its locks."""
        is_freed = old is not None and self._is_gone("session", old.session)
        return is_freed or self._writes("key", (old or new).key)

    def _query(self, old: Any, new: Any) -> bool:
        """Cascade: a query ends with its session. A query without a name belongs to that."""
        if new is None and self._is_gone("session", old.session):
            return True
        return all(
            self._writes("query", row.name)
            if row.name
            else self._writes("session", self._before["session", row.session].node)
            for row in (old, new)
            if row is not None
        )

    def _entry(self, old: Any, new: Any) -> bool:
        row = old or new
        if row.kind == "service-intentions":
            return self._writes("intention", row.name)
        if row.kind == DRAIN:
            node = row.body["Node"]
            instance = self._before.get(("instance", node, row.body["ServiceID"]))
            return self._writes("node", node) or self._writes("service", instance.name)
        if row.kind == EXPERIMENT:  # every token may stop an experiment
            return bool(self._rules.levels) and old is not None and new is not None
        is_of_service = row.kind in _OF_SERVICES or row.kind == ROLLOUT
        return is_of_service and self._writes("service", row.name)
