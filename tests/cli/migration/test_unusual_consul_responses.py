"""Lists that are filtered, that went back, or that have large rows or those of a newer Consul."""

import pytest

from raftreg_cli.migration.held import HOLD_S, Gaps, missing
from raftreg_cli.migration.hosts import HELD_META, VERSION_META, hosts_of
from raftreg_cli.migration.plan import Side
from raftreg_cli.migration.transactions import for_consul
from tests.cli.migration.test_plan import BRIDGE, NOW, Pair, service

LATER = NOW + 2 * HOLD_S


def ids(pair: Pair, side: Side) -> list[str]:
    return sorted(row[0] for row in pair.services(side))


@pytest.mark.parametrize("source", Side)
def test_hidden_copies_stay_while_others_follow(source: Side) -> None:
    """A hidden service, a hidden node, and a hidden node without instances."""
    pair = Pair()
    for name, numbers in (("a", (0, 1, 2)), ("b", (4,)), ("c", ())):
        pair.sides[source].put(name, [service(number) for number in numbers])
    pair.run()
    pair.sides[source].nodes.clear()
    pair.sides[source].put("a", [service(2), service(5)])
    lists = (hosts_of(pair.sides[side].listed()) for side in (source, source.other))
    hidden = frozenset({("service", "service-0"), ("node", "b"), ("node", "c")})
    assert missing(*lists, BRIDGE) == {*hidden, ("node", "a"), ("service", "service-1")}
    pair.gaps[source] = Gaps(hidden)
    for now in (NOW, LATER):
        pair.run(now)
        assert ids(pair, source.other) == ["s0", "s2", "s4", "s5"]
    copies = pair.sides[source.other].nodes.values()
    assert [HELD_META in copy["Meta"] for copy in copies] == [False] * 3

    pair.gaps[source] = Gaps()
    pair.run(LATER)
    pair.run(LATER + HOLD_S)
    assert pair.services(Side.CONSUL) == pair.services(Side.RAFTREG)


@pytest.mark.parametrize("source", Side)
def test_after_the_index_went_back_a_single_loss_is_doubtful(source: Side) -> None:
    """The copy stays while its port is open, also for a bridge that has not seen the index."""
    pair = Pair()
    pair.sides[source].put("a", [service(number) for number in range(9)])
    pair.run()
    pair.sides[source].put("a", [service(number) for number in range(8)])
    for gaps in (Gaps(went_back=True), Gaps()):
        pair.gaps[source] = gaps
        pair.run()
        assert "s8" in ids(pair, source.other)
    pair.run(closed=pair.plan().doubtful)
    assert "s8" not in ids(pair, source.other)


@pytest.mark.parametrize("source", Side)
@pytest.mark.parametrize("instances", [1, 30])
def test_a_host_with_large_checks_is_copied_in_parts(source: Side, instances: int) -> None:
    """No part shows an instance as healthy that is not. The model refuses over 512 KiB."""
    pair = Pair()
    pair.sides[source].put("a", [service(number) for number in range(instances)])
    for number in range(60):
        pair.sides[source].nodes["a"]["Checks"][f"c{number}"] = {
            "CheckID": f"c{number}",
            "ServiceID": f"s{number % instances}",
            "Status": "critical" if number >= 60 - instances else "passing",
            "Notes": "n" * 100_000,
        }
    while plan := pair.plan():
        (transaction,) = plan.writes[source.other]
        assert pair.sides[source.other].run(transaction.operations)
        assert all("critical" in row for row in pair.services(source.other))
    assert pair.services(Side.CONSUL) == pair.services(Side.RAFTREG)


def test_the_default_one_of_several_ports_is_copied() -> None:
    """Consul 1.22 lists them in place of `Port`."""
    pair = Pair()
    ports = [{"Name": "grpc", "Port": 9090}, {"Name": "http", "Port": 8080, "Default": True}]
    pair.consul.put("a", [{"ID": "web", "Service": "web", "Port": 0, "Ports": ports}])
    pair.run()
    assert pair.raftreg.nodes["a"]["Services"]["web"]["Port"] == 8080


def test_copies_in_consul_have_a_version_and_room_for_it() -> None:
    """The version makes no difference in the next comparison."""
    pair = Pair()
    pair.raftreg.put("a", [service(0)])
    pair.raftreg.nodes["a"]["Meta"] = {f"key-{number}": "x" for number in range(64)}
    (transaction,) = pair.plan().writes[Side.CONSUL]
    assert pair.consul.run(tuple(map(for_consul, transaction.operations)))
    meta = pair.consul.nodes["a-raftreg"]["Meta"]
    assert VERSION_META in meta
    assert len(meta) <= 62  # a held copy gets two more
    assert not pair.plan()
