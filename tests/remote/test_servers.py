"""Which servers an agent calls: those of `join`, of the registry's list, and of its file."""

import asyncio
import socket
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from raftreg.client.api import RegistryClient
from raftreg.client.retry import Backoff
from raftreg.client.tls import TlsOptions, client_tls
from raftreg.core.catalog.table import Catalog
from raftreg.model import Status
from raftreg.remote import servers
from raftreg.remote.links import Links
from raftreg.remote.servers import FILE_NAME, ServerFinder
from raftreg.runtime.clock import SystemClock
from raftreg.schema.servers import HTTP_META, IDENTITY_PATH, ListedServer
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.support.ports import free_port
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    """Let the finder look often."""
    monkeypatch.setattr(servers, "LOOK_EVERY_S", 0.01)
    monkeypatch.setattr(servers, "SEARCH_BACKOFF", Backoff(max_s=0.05))
    monkeypatch.setattr(servers, "CONFIRM_BACKOFF", Backoff(max_s=0.05))


@pytest.fixture
def names(monkeypatch):
    """Addresses by name, instead of DNS."""
    table, real = {}, socket.getaddrinfo

    def lookup(host, *args, **options):
        if not host.endswith(".test"):
            return real(host, *args, **options)
        if host not in table:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [row for address in table[host] for row in real(address, *args, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", lookup)
    return table


class Server:
    """Answers the question for its identity."""

    def __init__(self, server_id, knows_leader):
        self.id, self.knows_leader, self.asked, self.url = server_id, knows_leader, 0, ""
        self.replaces = []

    async def identity(self, request):
        """Answer; an address that is not confirmed must get no token."""
        assert "X-Consul-Token" not in request.headers
        self.asked += 1
        lineage = {"cluster": "recovered", "replaces": self.replaces} if self.replaces else {}
        return web.json_response({"id": self.id, "knows_leader": self.knows_leader, **lineage})

    @property
    def listed(self):
        """Its row in the registry's list."""
        return ListedServer(self.id, self.url.removeprefix("http://"))


@pytest.fixture
async def server():
    """Start servers."""
    async with AsyncExitStack() as stack:

        async def start(server_id, *, knows_leader=True, host="127.0.0.1", port=None):
            found, app = Server(server_id, knows_leader), web.Application()
            app.router.add_get(IDENTITY_PATH, found.identity)
            started = await stack.enter_async_context(TestServer(app, host=host, port=port))
            found.url = f"http://{host}:{started.port}"
            return found

        yield start


class Rig(SimpleNamespace):
    """Plays the view."""

    @property
    def servers_from(self):
        """The server that feeds the view has sent the list."""
        return self.address


@asynccontextmanager
async def finding(join, data_dir=None, *, tls=False):
    """Run a finder. Setting `address` and `servers` of the result plays a view with contact."""
    secured = client_tls(TlsOptions(enabled=tls))
    async with (
        RegistryClient(join, tls=secured, may_be_empty=True) as client,
        asyncio.TaskGroup() as tasks,
    ):
        rig = Rig(address="", epoch="first", servers=(), catalog=Catalog(), client=client)
        rig.finder = ServerFinder(
            join,
            [client],
            rig,
            Links(secured, SystemClock(), Random(1)),
            in_contact=lambda: bool(rig.address),
            tls=secured,
            data_dir=data_dir,
            clock=SystemClock(),
            rng=Random(1),
        )
        rig.finder.load()
        task = tasks.create_task(rig.finder.run())
        try:
            yield rig
        finally:
            task.cancel()


async def uses(rig, *found):
    """Wait until the client has exactly these servers."""
    urls = {getattr(each, "url", each) for each in found}
    await eventually(lambda: set(rig.finder.urls) == urls and all(map(rig.client.uses, urls)))


async def feed(rig, source, *members):
    """Let the view get this list from a server, and wait until its members are used."""
    rig.address, rig.servers = source.url, tuple(each.listed for each in members)
    await uses(rig, *members)


async def test_the_list_replaces_join_and_follows_the_members(server):
    a, b, c = [await server(name) for name in "abc"]
    async with finding([a.url]) as rig:
        await feed(rig, a, a, b)
        await feed(rig, b, b, c)
        assert not rig.client.uses(a.url)


async def test_a_silent_server_does_not_delay_a_new_list(server, tmp_path, monkeypatch):
    """All servers that the agent knows may be replaced before a question times out."""
    monkeypatch.setattr(servers, "ASK_S", 3600)
    a, b = await server("a"), await server("b")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        gone = ListedServer("gone", f"127.0.0.1:{silent.getsockname()[1]}")
        async with finding([a.url], tmp_path) as rig:
            rig.address, rig.servers = a.url, (a.listed, gone)
            await eventually(lambda: a.asked)
            rig.servers = (a.listed, gone, b.listed)
            await uses(rig, a, b)
            await eventually((tmp_path / FILE_NAME).exists)
            await eventually(lambda: b.url in (tmp_path / FILE_NAME).read_text())


async def test_a_disk_that_hangs_does_not_stop_the_search(server, monkeypatch, tmp_path):
    monkeypatch.setattr(servers, "finish_in_thread", lambda *_: asyncio.Event().wait())
    a, b = await server("a"), await server("b")
    async with finding([a.url], tmp_path) as rig:
        rig.address, rig.servers = a.url, (a.listed, b.listed)
        await uses(rig, a, b)


async def test_an_address_of_another_server_is_not_used(server):
    """After a move, a server of another cluster may get the address."""
    a, b = await server("a"), await server("stranger")
    async with finding([a.url]) as rig:
        rig.address, rig.servers = a.url, (a.listed, ListedServer("b", b.listed.http))
        await eventually(lambda: b.asked >= 2)
        assert rig.finder.urls == [a.url]
        b.id = "b"
        await uses(rig, a, b)


async def test_join_stays_while_a_member_cannot_be_reached(server):
    """As behind NAT or a load balancer."""
    balancer, a = await server("b"), await server("a")
    async with finding([balancer.url]) as rig:
        hidden = ListedServer("b", f"127.0.0.1:{free_port()}")
        rig.address, rig.servers = balancer.url, (a.listed, hidden, ListedServer("c"))
        await uses(rig, a, balancer)


async def test_an_agent_with_tls_learns_no_plain_address(server, tmp_path):
    a, b = await server("a"), await server("b")
    async with finding([], tmp_path) as rig:
        rig.finder.add(a.url)
        await feed(rig, a, a, b)
        await eventually((tmp_path / FILE_NAME).exists)
    asked = b.asked
    async with finding([], tmp_path, tls=True) as rig:
        secure = f"https://127.0.0.1:{free_port()}"
        rig.finder.add(secure)
        rig.address, rig.servers = secure, (b.listed, ListedServer("c", https=secure))
        await eventually(lambda: secure.encode() in (tmp_path / FILE_NAME).read_bytes())
        assert (rig.finder.urls, b.asked) == ([secure], asked)


@pytest.mark.parametrize("change", ["none", "join", "damage"])
async def test_the_list_outlives_a_restart_unless_join_has_changed(server, tmp_path, change):
    a, b, other = [await server(name) for name in ("a", "b", "other")]
    async with finding([a.url], tmp_path) as rig:
        await feed(rig, a, b)
        await eventually((tmp_path / FILE_NAME).exists)
    if change == "damage":
        (tmp_path / FILE_NAME).write_bytes(b'{"join": [\xff')
    seed = other if change == "join" else a
    async with finding([seed.url], tmp_path) as rig:
        if change == "none":
            await uses(rig, b)
        else:
            asked = b.asked
            await eventually(lambda: seed.asked >= 2)
            assert (rig.finder.urls, b.asked) == ([seed.url], asked)


async def test_without_contact_every_address_of_a_name_is_asked_again(server, names):
    """The name is unknown at first. Then its first address has a server without a leader."""
    port = free_port()
    lonely = await server("a", knows_leader=False, host="127.0.0.1", port=port)
    led = await server("b", host="127.0.0.2", port=port)
    moved = await server("c", host="127.0.0.3", port=port)
    seed = f"http://servers.test:{port}"
    async with finding([seed]) as rig:
        names["servers.test"] = ["127.0.0.1", "127.0.0.2"]
        await uses(rig, led, seed)
        assert lonely.asked
        await feed(rig, led, led)
        led.knows_leader, rig.address = False, ""
        names["servers.test"] = ["127.0.0.1", "127.0.0.3"]
        await uses(rig, moved, led)


async def test_another_join_counts_once_one_of_its_servers_answers(server):
    a, b, other = [await server(name) for name in ("a", "b", "other")]
    async with finding([a.url]) as rig:
        await feed(rig, a, a, b)
        await rig.finder.use_join([f"127.0.0.1:{free_port()}"])
        await uses(rig, a, b)
        await rig.finder.use_join([other.url])
        await uses(rig, other)


async def test_a_client_tries_every_address_of_a_name(server, names):
    found = await server("a", host="127.0.0.3")
    names["servers.test"] = ["127.0.0.5", "127.0.0.4", "127.0.0.3"]  # other tests use 127.0.0.1
    async with RegistryClient([found.url.replace("127.0.0.3", "servers.test")]) as client:
        assert (await client.request("GET", IDENTITY_PATH)).json()["id"] == "a"


async def test_only_members_of_the_raft_configuration_are_listed():
    """Agents send their tokens to these addresses."""
    forged = {"Service": "consul", "Meta": {HTTP_META: "127.0.0.9:8500"}}
    async with registry() as found, RegistryClient([found.address]) as client:
        await eventually(lambda: found.status("s1") is Status.PASSING)
        body = {"Node": "forged", "Address": "127.0.0.9", "Service": forged}
        await client.request("PUT", "/v1/catalog/register", json=body)
        async with running(agent_of(found)) as app:
            await eventually(lambda: app.view.servers)
            assert app.view.servers == (ListedServer("s1", found.address),)


async def test_a_list_counts_after_its_stream_has_ended(monkeypatch, tmp_path):
    """The last server that an agent knows may stop right after it has named its successors."""
    look = ServerFinder.look
    monkeypatch.setattr(ServerFinder, "look", lambda _: asyncio.Event().wait())
    async with AsyncExitStack() as stack:
        async with registry() as found:
            await eventually(lambda: found.status("s1") is Status.PASSING)
            app = await stack.enter_async_context(running(agent_of(found, data_dir=str(tmp_path))))
            await eventually(lambda: app.view.servers)
        await eventually(lambda: not app.view.address)
        await look(app.servers)
        await eventually((tmp_path / FILE_NAME).exists)
        assert b'"s1"' in (tmp_path / FILE_NAME).read_bytes()


async def test_an_agent_returns_to_its_first_server_when_that_has_a_leader(server, monkeypatch):
    monkeypatch.setattr(servers, "RETURN_EVERY_S", 0.02)
    members = [await server(name) for name in "abc"]
    async with finding([members[0].url]) as rig:
        moves = []
        rig.move = lambda: moves.append(rig.client.last_good)
        await feed(rig, members[0], *members)
        home = next(each for each in members if each.url == rig.finder.urls[0])
        other = next(each for each in members if each is not home)
        home.knows_leader, asked = False, home.asked
        await eventually(lambda: home.asked > asked + 3)
        rig.address = other.url
        rig.client.prefer(other.url)
        moves.clear()
        asked = home.asked
        await eventually(lambda: home.asked > asked + 6)
        assert not moves
        home.knows_leader = True
        await eventually(lambda: moves)
        assert moves[0] == home.url


async def test_a_restored_server_is_used_at_a_learned_address(server):
    """The server has a new id, and is not in `join`. Another cluster's recovery does not count."""
    a, b = await server("a"), await server("b")
    async with finding([a.url]) as rig:
        await feed(rig, a, a, b)
        a.knows_leader, rig.address = False, ""
        b.id, b.replaces = "new", ["x", "y"]
        await uses(rig, a)
        b.replaces = ["a", "b"]
        await uses(rig, b)
        await feed(rig, b, b)


async def test_replaced_servers_are_never_used_again(server, tmp_path):
    """Not through `join`, not while only they have a leader, and not after a restart."""
    a, b, c = [await server(name) for name in "abc"]
    async with finding([a.url, b.url, c.url], tmp_path) as rig:
        await feed(rig, a, a, b, c)
        a.replaces, rig.epoch = ["b", "c"], "recovered"
        await feed(rig, a, a)
        await eventually(lambda: '"b"' in (tmp_path / FILE_NAME).read_text().split("replaced")[1])
    a.knows_leader, asked = False, b.asked
    async with finding([a.url, b.url, c.url], tmp_path) as rig:
        assert not rig.client.uses(b.url)
        await eventually(lambda: b.asked >= asked + 3)
        assert rig.finder.urls == [a.url]
