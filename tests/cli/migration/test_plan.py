"""Comparison of two registries, with random changes on both sides."""

from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftreg.model import REPLACES_META
from raftreg_cli.migration.held import HOLD_S, Endpoint, Gaps, returning
from raftreg_cli.migration.hosts import BRIDGE_META, SOURCE_META, hosts_of, own_nodes
from raftreg_cli.migration.plan import Plan, Side, compare
from raftreg_cli.migration.ready import obstacle
from raftreg_cli.migration.transactions import change
from tests.cli.migration.model import Registry
from tests.support.properties import examples

Row = dict[str, Any]
NOW = 1_000_000.0
BRIDGE = "main"


def service(number: int, *, port: int = 80) -> Row:
    named = {"ID": f"s{number}", "Service": f"service-{number % 3}"}
    tagged = {"lan": {"Address": "10.0.0.1", "Port": port}}
    return {**named, "Port": port + number, "TaggedAddresses": tagged}


class Pair:
    """Both registries and a bridge between them."""

    def __init__(self) -> None:
        self.sides = {side: Registry(is_consul=side is Side.CONSUL) for side in Side}
        self.consul, self.raftreg = self.sides[Side.CONSUL], self.sides[Side.RAFTREG]
        self.gaps = dict.fromkeys(Side, Gaps())

    def plan(self, now: float = NOW, closed: frozenset[Endpoint] = frozenset()) -> Plan:
        """Compare both registries as they are now."""
        hosts = {side: hosts_of(registry.listed()) for side, registry in self.sides.items()}
        return compare(hosts, bridge=BRIDGE, now=now, closed=closed, gaps=self.gaps)

    def run(self, now: float = NOW, closed: frozenset[Endpoint] = frozenset()) -> None:
        """Carry plans out until there is nothing to write."""
        for _ in range(20):
            plan = self.plan(now, closed)
            if not plan:
                return
            for side, transactions in plan.writes.items():
                for transaction in transactions:
                    assert self.sides[side].run(transaction.operations)
        pytest.fail(f"never done: {plan}")

    def services(self, side: Side) -> Counter[tuple[object, ...]]:
        """Return all instances with their health, as clients of a registry see them."""
        return Counter(_services(self.sides[side]))


def _services(registry: Registry) -> Iterator[tuple[object, ...]]:
    for node in own_nodes(registry.listed()):
        for row in node["Services"]:
            states = sorted(
                check["Status"]
                for check in node["Checks"]
                if check.get("ServiceID", "") in ("", row["ID"])
            )
            yield row["ID"], row["Service"], row["Port"], node["Address"], *states


HOSTS = ("a", "b", "a-consul", "a-raftreg")
CHANGES = st.lists(
    st.tuples(
        st.sampled_from(Side),
        st.sampled_from(HOSTS),
        st.none() | st.lists(st.integers(0, 5), unique=True, max_size=4),
        st.sampled_from(("passing", "critical")),
    ),
    max_size=8,
)


@settings(max_examples=examples(150), deadline=None)
@given(st.lists(CHANGES, min_size=1, max_size=4))
def test_both_registries_become_equal_and_stay_so(rounds: list[Any]) -> None:
    """After any changes both have the same instances, once each, and originals are unchanged."""
    pair = Pair()
    originals: dict[tuple[Side, str], Row] = {}
    states = dict.fromkeys(HOSTS, "passing")
    for number, changes in enumerate(rounds):
        for side, host, numbers, status in changes:
            states[host] = status
            if numbers is None:
                originals.pop((side, host), None)
                pair.sides[side].nodes.pop(host, None)
            else:
                originals[side, host] = {"services": [service(n) for n in numbers]}
        for (side, host), row in originals.items():
            # Two agents on one host find the same health.
            pair.sides[side].put(host, row["services"], status=states[host])
        now = NOW + 2 * number * HOLD_S
        pair.run(now)
        pair.run(now + HOLD_S)
        assert pair.services(Side.CONSUL) == pair.services(Side.RAFTREG)
        for side, registry in pair.sides.items():
            for name, node in registry.nodes.items():
                made = node["Meta"] or {}
                assert (BRIDGE_META in made) is ((side, name) not in originals)
                assert made.get(SOURCE_META, name) in HOSTS, "a copy was copied"


def started(hosts: int = 10, services: int = 2) -> Pair:
    """Consul with hosts, which raftreg has copies of."""
    pair = Pair()
    for number in range(hosts):
        pair.consul.put(f"host-{number}", [service(n) for n in range(services)])
    pair.run()
    return pair


def test_a_wrongly_empty_list_deletes_nothing() -> None:
    """Copies stay until Consul's agents have reported again, also when they do so one by one."""
    pair = started()
    before = pair.services(Side.RAFTREG)
    known = dict(pair.consul.nodes)
    pair.consul.nodes = {}
    pair.run()
    assert pair.services(Side.RAFTREG) == before
    for name, node in known.items():
        pair.consul.nodes[name] = node
        pair.run(NOW + 50)
        assert pair.services(Side.RAFTREG) == before
    del pair.consul.nodes["host-1"]
    pair.run(NOW + 60)
    assert len(pair.raftreg.nodes) == 9, "the hold ended when the host was back"


def test_lost_instances_go_when_their_port_is_closed_or_the_time_is_over() -> None:
    """Ports that accept connections are kept for ten minutes."""
    pair = started()
    pair.consul.nodes = {}
    plan = pair.plan()
    assert plan.doubtful == {("10.0.0.1", 80), ("10.0.0.1", 81)}
    pair.run(closed=frozenset({("10.0.0.1", 80)}))
    assert {row[0] for row in pair.services(Side.RAFTREG)} == {"s1"}
    pair.run(NOW + HOLD_S - 1)
    assert len(pair.raftreg.nodes) == 10
    pair.run(NOW + HOLD_S)
    assert not pair.raftreg.nodes


def test_few_lost_instances_go_at_once() -> None:
    """A host that leaves is deleted on the other side, too."""
    pair = started()
    del pair.consul.nodes["host-3"]
    pair.run()
    assert len(pair.raftreg.nodes) == 9


def test_an_agent_that_has_replaced_a_copy_keeps_its_rows() -> None:
    """A transaction that was made for the copy fails as a whole."""
    pair = started(hosts=1)
    pair.consul.put("host-0", [service(5)])
    plan = pair.plan()
    pair.raftreg.put("host-0", [service(0)])
    before = pair.raftreg.listed()
    [transaction] = plan.writes[Side.RAFTREG]
    assert not pair.raftreg.run(transaction.operations)
    assert pair.raftreg.listed() == before


def test_a_new_copy_does_not_replace_a_host() -> None:
    """An agent may register between the comparison and the transaction."""
    pair = Pair()
    pair.consul.put("host-0", [service(0)])
    [transaction] = pair.plan().writes[Side.RAFTREG]
    pair.raftreg.put("host-0", [service(0)])
    assert not pair.raftreg.run(transaction.operations)


def test_a_host_with_many_instances_needs_several_transactions() -> None:
    """Consul takes 64 operations; an instance comes with its checks."""
    pair = Pair()
    pair.consul.put("host-0", [service(n) for n in range(100)])
    [transaction] = pair.plan().writes[Side.RAFTREG]
    pair.raftreg.run(transaction.operations)
    node = pair.raftreg.nodes["host-0"]
    assert len(node["Checks"]) == len(node["Services"]) + 1
    pair.run()
    assert pair.services(Side.CONSUL) == pair.services(Side.RAFTREG)


def test_bridges_of_two_names_leave_each_other_alone() -> None:
    """Each changes only its own copies."""
    pair = started(hosts=2)
    hosts = {side: hosts_of(registry.listed()) for side, registry in pair.sides.items()}
    plan = compare(hosts, bridge="other", now=NOW)
    nodes = {t.node for transactions in plan.writes.values() for t in transactions}
    assert nodes == {"host-0-consul", "host-1-consul"}


def test_a_check_that_moves_to_another_instance_stays() -> None:
    """The ID of a check is unique on a node."""
    pair = Pair()
    pair.consul.put("host-0", [service(0), service(1)])
    pair.run()
    checks = pair.consul.nodes["host-0"]["Checks"]
    checks["of-s0"]["ServiceID"] = "s1"
    pair.run()
    assert pair.services(Side.CONSUL) == pair.services(Side.RAFTREG)


def test_either_agent_can_leave_a_host_that_moves() -> None:
    """An agent with `replace_consul` is on the host: its services are there twice for a while."""
    pair = started(hosts=1)
    pair.raftreg.put("host-0", [service(0), service(1)])
    pair.run()
    assert set(pair.consul.nodes) == {"host-0"}
    pair.raftreg.nodes["host-0"]["Meta"] = {REPLACES_META: "consul"}
    pair.run()
    assert pair.consul.nodes["host-0-raftreg"]["Services"].keys() == {"s0", "s1"}
    assert pair.raftreg.nodes["host-0-consul"]["Services"].keys() == {"s0", "s1"}
    del pair.consul.nodes["host-0"]
    pair.run()
    assert set(pair.consul.nodes) == {"host-0-raftreg"}
    assert set(pair.raftreg.nodes) == {"host-0"}


def test_what_consuls_agent_registers_while_it_leaves_is_not_copied() -> None:
    """The node is back without the agent's check, and its health never changes again."""
    pair = started(hosts=1)
    pair.raftreg.put("host-0", [service(0), service(1)])
    pair.raftreg.nodes["host-0"]["Meta"] = {REPLACES_META: "consul"}
    pair.run()
    del pair.consul.nodes["host-0"]["Checks"]["serfHealth"]
    pair.run()
    assert set(pair.raftreg.nodes) == {"host-0"}
    assert pair.consul.nodes["host-0-raftreg"]["Services"].keys() == {"s0", "s1"}
    pair.consul.nodes["host-0"]["Address"] = "10.0.0.2"  # another node of this name
    pair.run()
    assert pair.raftreg.nodes["host-0-consul"]["Services"].keys() == {"s0", "s1"}


def test_services_of_a_silent_agent_are_copied_from_the_other_one() -> None:
    """Both registries have the host, but only one of its agents is alive."""
    pair = started(hosts=1)
    pair.raftreg.put("host-0", [service(0), service(1)])
    pair.raftreg.nodes["host-0"]["Checks"]["serfHealth"]["Status"] = "critical"
    pair.run()
    assert pair.raftreg.nodes["host-0-consul"]["Services"].keys() == {"s0", "s1"}
    pair.consul.nodes["host-0"]["Checks"]["serfHealth"]["Status"] = "critical"
    pair.run()
    assert "host-0-consul" not in pair.raftreg.nodes


def test_what_keeps_consuls_agent_on_its_host() -> None:
    """The text names what a person has to look at."""
    pair = started(hosts=1)

    def found() -> str:
        hosts = {side: hosts_of(registry.listed()) for side, registry in pair.sides.items()}
        return obstacle(hosts, "host-0", BRIDGE)

    assert "has not registered it" in found()
    pair.raftreg.put("host-0", [service(0)])
    pair.raftreg.nodes["host-0"]["Meta"] = {REPLACES_META: "consul"}
    assert found() == 'service "s1" is registered in Consul only'
    pair.raftreg.put("host-0", [service(0), service(1)], status="critical")
    pair.raftreg.nodes["host-0"]["Meta"] = {REPLACES_META: "consul"}
    assert found() == 'check "of-s0" is critical in raftreg and passing in Consul'
    for check in pair.raftreg.nodes["host-0"]["Checks"].values():
        check["Status"] = "passing"
    assert "no copy of its services" in found()
    pair.run()
    assert not found()


def test_a_host_goes_back_to_consul_once_its_agent_finds_it_healthy() -> None:
    """Copies of the last state stay in both registries while no agent, or a new one, runs there."""
    pair = Pair()
    pair.raftreg.put("host-0", [service(0), service(1)])
    pair.run()
    hosts = hosts_of(pair.raftreg.listed())
    for side, registry in pair.sides.items():
        name = f"host-0-{side.other.value}"
        copy = returning(
            hosts["host-0"],
            name=name,
            bridge=BRIDGE,
            now=NOW,
            for_consul=side is Side.CONSUL,
        )
        old = hosts_of(registry.listed()).get(name)
        transaction = change(old, copy)
        assert transaction is not None
        assert registry.run(transaction.operations)
    assert not pair.plan(), "raftreg's agent still runs"

    def healthy() -> list[set[object]]:
        found = [pair.services(side) for side in Side]
        return [{row[0] for row in rows if "critical" not in row} for rows in found]

    del pair.raftreg.nodes["host-0"]
    pair.run(NOW + 1)
    assert healthy() == [{"s0", "s1"}] * 2
    pair.consul.put("host-0", [service(0), service(1)], status="critical")
    pair.run(NOW + 2)
    assert healthy() == [{"s0", "s1"}] * 2
    pair.consul.put("host-0", [service(0), service(1)])
    pair.run(NOW + 3)
    assert set(pair.consul.nodes) == set(pair.raftreg.nodes) == {"host-0"}
