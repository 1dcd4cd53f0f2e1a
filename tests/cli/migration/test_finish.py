"""Decisions at the end of a move."""

from typing import Any

from raftreg_cli.migration.finish import registrations, stop_order, waiting
from raftreg_cli.migration.hosts import BRIDGE_META, SOURCE_META, hosts_of

Row = dict[str, Any]
AGENT = {"CheckID": "serfHealth", "Status": "passing"}


def node(name: str, *services: str, agent: bool = True, copied: str = "", **more: Any) -> Row:
    meta = {BRIDGE_META: "main", SOURCE_META: copied} if copied else {}
    rows = [{"ID": service, "Service": service} for service in services]
    checks = [AGENT] if agent else []
    return {"Node": name, "Meta": meta, "Services": rows, "Checks": checks, **more}


def test_a_host_is_missing_while_raftreg_has_a_copy_of_its_services_only() -> None:
    """Nodes without an agent never move. Both agents may run on a host."""
    consul = hosts_of([node("moved", "a"), node("left", "b"), node("db", "c", agent=False)])
    raftreg = hosts_of(
        [
            node("moved", "a"),
            node("moved-consul", "a", copied="moved"),
            node("left", "b", agent=False, copied="left"),
            node("db", "c", agent=False, copied="db"),
        ]
    )
    assert waiting(consul, raftreg, "main") == ["left"]


def test_the_leader_stops_last() -> None:
    """Other servers forward requests to it."""
    rows = [node(f"host-{n}", "consul", Address=f"10.0.0.{n}") for n in (1, 2, 3)]
    consul = hosts_of([*rows, node("host-4", "web", Address="10.0.0.4")])
    assert stop_order(consul, "10.0.0.1:8300") == ["host-2", "host-3", "host-1"]
    assert stop_order(consul, "") == ["host-1", "host-2", "host-3"]


def test_a_node_without_an_agent_is_registered_with_the_definitions_of_its_checks() -> None:
    """Servers of raftreg run them then."""
    check = {"CheckID": "port", "ServiceID": "pg", "Status": "passing"}
    row = node("db", "pg", agent=False, Address="10.0.0.9")
    row |= {"Checks": [check], "Meta": {"external-node": "true"}}
    definition = {"TCP": "10.0.0.9:5432"}
    first, second = registrations(hosts_of([row])["db"], "db", {"port": definition})
    assert first["NodeMeta"] == second["NodeMeta"] == {"external-node": "true"}
    assert (first["Checks"], second["Service"]["ID"]) == ([], "pg")
    assert second["Checks"][0]["Definition"] == definition
