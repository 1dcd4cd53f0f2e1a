"""The records of a large service are made in slices, once for all queries."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import dns.edns
import dns.message
import dns.rcode
import pytest

from raftreg.config import DnsSettings
from raftreg.dns import collect, records
from raftreg.dns.answer import Answerer, LongAnswer, Transport
from raftreg.dns.backends import Backends
from raftreg.dns.responder import ClientQuery, Responder
from raftreg.runtime import slices
from raftreg.runtime.clock import SystemClock
from tests.dns.catalogs import Builder, completed


def service(count, address=""):
    built = Builder()
    for number in range(count):
        built.node(f"n{number}", f"10.0.{number // 200}.{number % 200}")
        built.service(f"n{number}", "big", address=address, port=number + 1)
    return built


@pytest.fixture
def made(monkeypatch):
    """The address records that are made; each step is a slice."""
    found, make = [], records.address_record
    monkeypatch.setattr(records, "address_record", lambda *a: found.append(a) or make(*a))
    monkeypatch.setattr(slices, "SLICE_S", 0)
    return found


@asynccontextmanager
async def asking(built, transport=Transport.TCP, **settings):
    """Yield a function that sends a query, which has to wait, and returns the future reply."""
    responder = Responder(
        lambda: built.catalog, DnsSettings(**settings), Backends(), SystemClock(), Random(1)
    )

    def ask(rdtype="A", **options):
        query = dns.message.make_query("big.service.consul.", rdtype, **options).to_wire()
        reply = asyncio.get_running_loop().create_future()
        request = ClientQuery(
            query, transport, "", lambda data: reply.set_result(dns.message.from_wire(data))
        )
        pending = responder.for_transport(transport).respond(query)
        assert not isinstance(pending, bytes)
        responder.answer_later(request, pending)
        return reply

    await responder.start()
    yield ask
    await responder.stop()


def count(reply):
    return sum(map(len, reply.answer))


async def test_queries_share_the_work_and_see_each_change_before_them(made):
    built = service(300)
    async with asking(built) as ask:
        early = [ask(), ask()]
        assert len(made) < 2 * collect.AT_ONCE_MAX
        built.remove_service("n0", "big")
        late = ask()
        assert [count(await reply) for reply in (*early, late)] == [300, 300, 299]
    assert len(made) == 300 + 299


async def test_waiting_queries_get_records_that_do_not_fit_the_cache(made, monkeypatch):
    monkeypatch.setattr("raftreg.dns.fastpath.packets.TEMPLATES_BYTES_MAX", 5000)
    async with asking(service(300)) as ask:
        assert [count(await reply) for reply in (ask(), ask())] == [300, 300]
    assert len(made) == 300


async def test_the_former_records_are_sent_when_too_many_queries_wait(made):
    built = service(300)
    async with asking(built, recursions_max=1) as ask:
        first, second = ask(), ask()
        assert (await second).rcode() == dns.rcode.SERVFAIL
        assert count(await first) == 300
        await asyncio.sleep(0)
        built.remove_service("n0", "big")
        first, second = ask(), ask()
        assert (count(await second), count(await first)) == (300, 299)


async def test_answers_that_the_fast_path_leaves_out_are_made_in_slices_too(made):
    subnet = [dns.edns.ECSOption("10.0.0.0", 24)]
    async with asking(service(300)) as ask:
        assert count(await ask("SRV", use_edns=0, options=subnet)) == 300
    async with asking(service(300, "host.example.org")) as ask:
        assert count(await ask("SRV")) == 300


def answer(built, rdtype):
    query = dns.message.make_query("big.service.consul.", rdtype).to_wire()
    return Answerer(DnsSettings(), Random(1), float).answer(query, built.catalog, Transport.UDP)


def test_no_more_records_are_made_than_can_be_sent(made):
    assert count(dns.message.from_wire(completed(answer(service(300), "A")))) == 3
    assert len(made) == 4


def test_targets_that_are_services_count_as_work(made):
    built = service(4, "other.service.consul")
    for number in range(4):
        for port in range(100):
            built.service(f"n{number}", "other", id=f"o{port}", address=f"10.9.{number}.{port}")
    assert isinstance(answer(built, "SRV"), LongAnswer)
    assert len(made) < 2 * collect.AT_ONCE_MAX
