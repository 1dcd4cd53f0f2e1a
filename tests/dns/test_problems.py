"""Lookups that keep failing, and a port that gets no datagrams."""

from random import Random
from unittest.mock import Mock

import dns.asyncquery
import dns.message
import dns.name
import pytest

from raftreg.config import DnsSettings
from raftreg.core.access.visible import forbidden, visible
from raftreg.core.catalog.table import Catalog
from raftreg.core.view.delta import CatalogDelta
from raftreg.core.view.packed_catalog import PackedCatalog
from raftreg.dns.datagram import UdpListener
from raftreg.dns.missed_names import SAMPLE_MAX, MissedNames, NameSample
from raftreg.dns.server import DnsServer
from raftreg.model import NODE_MAINTENANCE, Check, Node, ServiceInstance, Status
from raftreg.runtime.clock import ManualClock
from tests.dns.catalogs import sample
from tests.support.waiting import eventually


class Rig:
    """A DNS server whose time and catalog the test changes."""

    def __init__(self):
        self.clock, self.catalog = ManualClock(), sample().catalog
        self.server = DnsServer(
            lambda: self.catalog,
            DnsSettings(),
            host="127.0.0.1",
            port=0,
            clock=self.clock,
            rng=Random(1),
        )

    async def problems(self, name="", looks=5):
        """Ask for a name before each look."""
        for _ in range(looks):
            if name:
                query = dns.message.make_query(name, "A")
                await dns.asyncquery.udp(query, "127.0.0.1", port=self.server.port)
            self.clock.advance(5)
            self.server.look()
        return [each.key[:2] for each in self.server.problems()]


@pytest.fixture
async def rig():
    found = Rig()
    await found.server.start()
    yield found
    await found.server.stop()


async def test_only_a_service_that_was_there_and_is_still_wanted_is_missed(rig):
    assert await rig.problems("typo.service.consul") == []
    before, rig.catalog = rig.catalog, Catalog()
    assert await rig.problems("typo.service.consul") == []
    assert await rig.problems("WEB.service.consul", 2) == []
    assert await rig.problems("web.service.consul") == [("lookups_failing", "service web")]
    rig.catalog = before
    assert await rig.problems(looks=1) == []


def test_the_usual_domain_is_missed_after_a_change_of_the_domain():
    clock, question = ManualClock(), dns.name.from_text("web.service.consul").to_wire()
    names = MissedNames(clock.monotonic)
    for domains, count in ((("corp", "consul"), 0), (("corp", ""), 1)):
        for _ in range(5):
            clock.advance(5)
            names.look(sample().catalog, {question: False}, domains)
        assert len(list(names.problems())) == count


async def test_a_port_is_blocked_while_its_own_datagrams_do_not_arrive(rig, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(UdpListener, "_send", lambda *_: None)
        assert await rig.problems() == [("dns_port_blocked", "")]
    await eventually(lambda: rig.server.look() or not list(rig.server.problems()))


@pytest.mark.parametrize("name", ["main.db.service.consul", "n1.node.consul"])
@pytest.mark.parametrize("kind", [Catalog, PackedCatalog])
async def test_a_name_is_missed_only_if_it_was_answered_before(rig, kind, name):
    good, bad = catalog_of(kind, "n1", "Main"), catalog_of(kind, "n2", "spare")
    for rig.catalog, count in ((bad, 0), (good, 0), (bad, 1), (good, 0)):
        assert len(await rig.problems(name)) == count


@pytest.mark.parametrize("kind", [Catalog, PackedCatalog])
@pytest.mark.parametrize(("check_id", "count"), [(NODE_MAINTENANCE, 1), ("disk", 0)])
async def test_maintenance_is_named_and_a_failing_check_is_not_repeated(rig, kind, check_id, count):
    rig.catalog = catalog_of(kind, "n1", "main")
    row = Check(node="n1", check_id=check_id, name="c", status=Status.CRITICAL)
    rig.catalog.apply_deltas([CatalogDelta(kind="check", node="n1", id=check_id, row=row)])
    assert len(await rig.problems("db.service.consul")) == count


@pytest.mark.parametrize("is_audit", [False, True])
async def test_a_look_is_no_denied_request(rig, is_audit):
    rights = Mock(
        reads_catalog=False, reads_nodes=True, allows=lambda _, name, __: name in ("Db", "db", "n1")
    )
    catalog = catalog_of(PackedCatalog, "n1", "main")
    row = ServiceInstance(node="n1", id="hidden", name="hidden")
    catalog.apply_deltas([CatalogDelta(kind="service", node="n1", id="hidden", row=row)])
    rig.catalog = visible(catalog, rights, only_notes=is_audit)
    assert await rig.problems("db.service.consul") == []
    assert list(forbidden(rig.catalog)) == []


def catalog_of(kind, node, tag):
    found, row = kind(), ServiceInstance(node=node, id="db", name="Db", tags=(tag,))
    host = CatalogDelta(kind="node", node=node, row=Node(name=node, address="10.0.0.1"))
    found.apply_deltas([host, CatalogDelta(kind="service", node=node, id="db", row=row)])
    return found


def test_the_sample_is_bounded_and_a_frequent_miss_hides_no_other_one():
    names = NameSample()
    for name, rcode in [("a", 0), ("b", 3)] * 300 + [(f"n{n}", 3) for n in range(300)]:
        if rcode in names.rcodes:
            names.add(dns.message.make_query(name, "A").to_wire(), rcode)
    assert list(names.take().values()) == [True] + [False] * SAMPLE_MAX
    assert {0, 3} <= names.rcodes.keys()
