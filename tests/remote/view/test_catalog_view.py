"""The view of the catalog, and what is answered from it while servers are away."""

import asyncio
from random import Random
from typing import Any

import dns.asyncquery
import dns.message
import dns.rcode
import pytest

from raftreg.client.api import RegistryClient
from raftreg.core.commands import ConfigDelete, ConfigSet, Deregister, NodeSync, Register
from raftreg.model import ConfigEntry, Node, ServiceInstance
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.runtime.clock import SystemClock
from raftreg.schema import view_frames
from tests.agent.servers_rig import Server, running, servers, settings_for
from tests.dns.test_server import serving

pytestmark = pytest.mark.usefixtures("virtual_time")


def put(server: Server, service_id: str, *, name: str = "web") -> None:
    """Register an instance on another host."""
    row = ServiceInstance(node="far", id=service_id, name=name, port=80)
    node = Node(name="far", address="10.1.1.1", datacenter="dc1")
    server.history.apply(Register(node=node, service=row))


def ids(app: Any) -> set[str]:
    """Return the ids of a host's instances in the view."""
    return {row.id for row in app.view.catalog.services_of("far")}


def configure(server: Server, kind: str, name: str, **body: Any) -> None:
    """Write a configuration entry."""
    entry = ConfigEntry(kind=kind, name=name, body=body)
    assert server.history.apply(ConfigSet(entry=entry)) is True


async def test_the_view_follows_the_registry(eventually: Any) -> None:
    """Existing content arrives as a whole, later changes one by one."""
    async with servers() as (server,):
        put(server, "before")
        async with running(settings_for(server)) as app:
            await app.view.ready.wait()
            assert ids(app) == {"before"}
            put(server, "after")
            await eventually(lambda: ids(app) == {"before", "after"})
            server.history.apply(Deregister(node="far"))
            await eventually(lambda: ids(app) == set())


async def test_the_view_follows_the_configuration_of_the_mesh(eventually: Any) -> None:
    """Entries come whole, in pieces, and as they change; those that hold keys never do."""
    async with servers() as (server,):
        pem = "-----BEGIN EC PRIVATE KEY-----"
        configure(server, "inline-certificate", "secret", PrivateKey=pem, Certificate="c")
        configure(server, "service-defaults", "web", Protocol="http")
        async with running(settings_for(server)) as app:
            await app.view.ready.wait()
            assert set(app.view.config) == {("service-defaults", "web")}
            configure(server, "inline-certificate", "other", PrivateKey=pem, Certificate="c")
            configure(server, "service-defaults", "web", Protocol="grpc")
            configure(server, "service-resolver", "web", ConnectTimeout="3s")
            await eventually(lambda: len(app.view.config) == 2)
            assert app.view.config.protocol("web") == "grpc"
            server.history.apply(ConfigDelete(kind="service-resolver", name="web"))
            await eventually(lambda: set(app.view.config) == {("service-defaults", "web")})
            assert app.view.config["service-defaults", "web"].modify_index > 1


async def test_configuration_is_not_missed_over_a_break(
    eventually: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A resumed view is told of entries as of rows; a new content comes in frames of their size."""
    monkeypatch.setattr(view_frames, "ENTRIES_BYTES", 10)
    async with servers(2) as mesh, running(settings_for(*mesh)) as app:
        await app.view.ready.wait()
        first = next(server for server in mesh if server.views)
        (second,) = (server for server in mesh if server is not first)
        await first.stop()
        for name in ("a", "b"):
            configure(second, "service-defaults", name, Protocol="http")
        await eventually(lambda: len(app.view.config) == 2)
        assert app.view.resets_total == 1
        async with running(settings_for(second, node="n2")) as late:
            await late.view.ready.wait()
            assert set(late.view.config) == set(app.view.config)


@pytest.mark.parametrize("is_complete", [True, False])
async def test_only_a_complete_saved_view_is_resumed(is_complete: bool, eventually: Any) -> None:
    """A view that a version before 0.5 has saved lacks the entries of gateways."""
    async with servers() as (server,), RegistryClient([server.address]) as client:
        configure(server, "terminating-gateway", "external")
        feed, view = server.history.feed, CatalogView(client, SystemClock(), Random(1))
        head = view_frames.reset_frame(feed.index, feed.epoch(), is_complete=is_complete)
        await view.restore_in_slices([head[4:]], 0.0)
        async with asyncio.TaskGroup() as tasks:
            following = tasks.create_task(view.run())
            await eventually(lambda: view.address and view.is_complete)
            following.cancel()
        assert len(view.config) == (0 if is_complete else 1)


async def test_the_view_resumes_at_another_server(eventually: Any) -> None:
    """A server that dies is replaced without loading everything anew, and nothing is missed."""
    async with servers(2) as mesh, running(settings_for(*mesh)) as app:
        await app.view.ready.wait()
        first = next(server for server in mesh if server.views)
        (second,) = (server for server in mesh if server is not first)
        await first.stop()
        put(second, "meanwhile")
        await eventually(lambda: ids(app) == {"meanwhile"})
        assert app.view.resets_total == 1


async def test_a_silent_server_is_left(eventually: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """No beat for some seconds: the next server is asked."""
    monkeypatch.setattr("raftreg.remote.view.catalog_view.SILENCE_S", 0.3)
    async with servers(2) as mesh, running(settings_for(*mesh)) as app:
        await app.view.ready.wait()
        first = next(server for server in mesh if server.views)
        (second,) = (server for server in mesh if server is not first)
        first.silent = True
        await eventually(lambda: second.views)
        await eventually(lambda: app.view.address.endswith(str(second.port)))


async def test_a_server_that_lost_the_leader_is_left_for_a_better_one(eventually: Any) -> None:
    """A follower that is cut off from the leader goes on beating; its view grows old."""
    async with servers(2) as mesh, running(settings_for(*mesh)) as app:
        await app.view.ready.wait()
        first = next(server for server in mesh if server.views)
        (second,) = (server for server in mesh if server is not first)
        first.last_contact_ms = None
        await eventually(lambda: app.view.address.endswith(str(second.port)))


async def test_a_lagging_server_is_kept_when_there_is_no_better_one(eventually: Any) -> None:
    """Old answers are better than none, and their age is told."""
    async with servers(2) as mesh, running(settings_for(*mesh)) as app:
        await app.view.ready.wait()
        for server in mesh:
            server.last_contact_ms = 60_000
        await eventually(lambda: (app.view.age_s or 0) >= 60.0)
        address = app.view.address
        first = next(server for server in mesh if address.endswith(str(server.port)))
        await eventually(
            lambda: any("identity" in asked for server in mesh for asked in server.requests)
        )
        put(first, "new")
        await eventually(lambda: ids(app) == {"new"})
        assert app.view.address == address


async def test_a_server_that_is_behind_does_not_set_the_view_back(
    eventually: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A view never shows an older catalog than before, unless the registry itself was set back."""
    async with servers() as (server,), servers() as (behind,):
        for number in range(5):
            put(server, f"s{number}")
        behind.history.epoch = "e2"
        await behind.stop()
        async with running(settings_for(server, behind)) as app:
            await eventually(lambda: len(ids(app)) == 5)
            index = app.view.catalog.index
            await behind.start()
            await server.stop()
            await eventually(lambda: behind.views >= 2)
            assert len(ids(app)) == 5
            assert app.view.catalog.index >= index
            monkeypatch.setattr("raftreg.remote.view.catalog_view.BEHIND_MAX_S", 0.0)
            await eventually(lambda: ids(app) == set())


async def test_cached_and_stale_reads_are_answered_here(session: Any, eventually: Any) -> None:
    """They say how old they are; without the words, a server is asked."""
    async with servers() as (server,), running(settings_for(server)) as app:
        put(server, "a")
        await eventually(lambda: ids(app) == {"a"})
        base = f"http://{app.http_address}/v1/health/service/web"
        server.requests.clear()
        async with session.get(f"{base}?cached") as answer:
            assert [row["Service"]["ID"] for row in await answer.json()] == ["a"]
            assert (answer.headers["X-Cache"], answer.headers["Age"]) == ("HIT", "0")
        async with session.get(f"{base}?stale") as answer:
            assert len(await answer.json()) == 1
            assert answer.headers["X-Consul-KnownLeader"] == "true"
            assert int(answer.headers["X-Consul-Index"]) >= 1
        assert not [asked for asked in server.requests if "health" in asked]
        async with session.get(base) as answer:
            assert len(await answer.json()) == 1
        assert [asked for asked in server.requests if "health" in asked]


async def test_a_blocking_read_of_the_view_wakes(session: Any, eventually: Any) -> None:
    """A watcher with ?cached or ?stale is told of a change, and of no other service's."""
    async with servers() as (server,), running(settings_for(server)) as app:
        put(server, "a")
        await eventually(lambda: ids(app) == {"a"})
        base = f"http://{app.http_address}/v1/catalog/service/web?stale"
        async with session.get(base) as answer:
            index = answer.headers["X-Consul-Index"]

        async def watch() -> list[str]:
            async with session.get(f"{base}&index={index}&wait=30s") as answer:
                return [row["ServiceID"] for row in await answer.json()]

        watching = asyncio.ensure_future(watch())  # noqa: TID251 - a client beside the test
        await eventually(lambda: app.view.hub.count == 1)
        put(server, "x", name="other")
        await eventually(lambda: len(ids(app)) == 2)
        assert app.view.hub.count == 1
        put(server, "b")
        assert sorted(await watching) == ["a", "b"]


async def test_dns_keeps_answering(session: Any, eventually: Any) -> None:
    """With all servers away, names and ?stale reads are answered from the last view."""
    async with servers() as (server,), running(settings_for(server, dns_port=0)) as app:
        row = ServiceInstance(node="n1", id="web", name="web", port=80)
        server.history.apply(NodeSync(node=app.local.node, services=(row,)))
        put(server, "a")
        await app.dns.ready.wait()
        await eventually(lambda: "a" in ids(app))
        await server.stop()
        await eventually(lambda: app.local.lease.failing)
        query = dns.message.make_query("web.service.consul", "A")
        for _ in range(5):
            answer = await dns.asyncquery.udp(query, "127.0.0.1", port=app.dns_port, timeout=5)
            assert answer.rcode() == dns.rcode.NOERROR
            assert any("10.1.1.1" in str(found) for found in answer.answer)
        url = f"http://{app.http_address}/v1/catalog/service/web?stale"
        async with session.get(url) as reply:
            assert "a" in [found["ServiceID"] for found in await reply.json()]
        age_s = app.view.age_s
        assert age_s is not None
        await eventually(lambda: (app.view.age_s or 0.0) > age_s)


async def test_dns_without_a_view_denies_no_name_and_resolves_other_domains(
    eventually: Any,
) -> None:
    """The agent may be the resolver by which its host finds the servers."""

    async def rcode(name: str) -> dns.rcode.Rcode:
        query = dns.message.make_query(name, "A")
        return (await dns.asyncquery.udp(query, "127.0.0.1", port=app.dns_port, timeout=20)).rcode()

    async with servers() as (server,), serving(domain="example") as recursor:
        await server.stop()
        recursors = (f"127.0.0.1:{recursor.port}",)
        async with running(settings_for(server, dns_port=0, recursors=recursors)) as app:
            await app.dns.ready.wait()
            assert await rcode("web.service.example") == dns.rcode.NOERROR
            assert await rcode("db.service.consul") == dns.rcode.SERVFAIL
            await server.start()
            await eventually(app.view.ready.is_set)
            assert await rcode("db.service.consul") == dns.rcode.NXDOMAIN


async def test_a_server_that_never_had_a_leader_gives_no_age(eventually: Any) -> None:
    async with servers(1) as (server,):
        server.last_contact_ms = None
        async with running(settings_for(server)) as app:
            await app.view.ready.wait()
            assert not app.view.is_age_known
            server.last_contact_ms = 0
            await eventually(lambda: app.view.is_age_known)
