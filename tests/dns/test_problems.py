"""Lookups that keep failing, and a port that gets no datagrams."""

from random import Random

import dns.asyncquery
import dns.message
import dns.name
import pytest

from raftreg.clock import ManualClock
from raftreg.config import DnsSettings
from raftreg.core.catalog.table import Catalog
from raftreg.dns.datagram import UdpListener
from raftreg.dns.missed_names import SAMPLE_MAX, MissedNames, NameSample
from raftreg.dns.server import DnsServer
from raftreg.model import Node, ServiceInstance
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
async def test_a_name_is_missed_only_if_it_was_answered_before(rig, name):
    def catalog(node, tag):
        found, row = Catalog(), ServiceInstance(node=node, id="db", name="db", tags=(tag,))
        found.load([Node(name=node, address="10.0.0.1")], [row], [])
        return found

    good, bad = catalog("n1", "Main"), catalog("n2", "spare")
    for rig.catalog, count in ((bad, 0), (good, 0), (bad, 1), (good, 0)):
        assert len(await rig.problems(name)) == count


def test_the_sample_is_bounded_and_a_frequent_miss_hides_no_other_one():
    names = NameSample()
    for name, rcode in [("a", 0), ("b", 3)] * 300 + [(f"n{n}", 3) for n in range(300)]:
        if rcode in names.rcodes:
            names.add(dns.message.make_query(name, "A").to_wire(), rcode)
    assert list(names.take().values()) == [True] + [False] * SAMPLE_MAX
    assert {0, 3} <= names.rcodes.keys()
