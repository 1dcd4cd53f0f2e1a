"""The bridge between a server of raftreg and a mock that answers as Consul 1.22 does."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from click.testing import CliRunner

from raftreg.client.api import RegistryClient
from raftreg.client.http import FILTERED_HEADER
from raftreg.client.retry import Backoff
from raftreg.runtime.clock import SystemClock
from raftreg.schema.servers import HTTP_META
from raftreg_cli.main import cli
from raftreg_cli.migration.hosts import HELD_META, VERSION_META
from raftreg_cli.migration.loop import Bridge
from raftreg_cli.migration.plan import Side
from raftreg_cli.migration.registry import PATH
from tests.cli.conftest import Ran
from tests.cli.migration.model import Registry
from tests.server.conftest import Running, running
from tests.support.waiting import eventually, until

SERVER = {"ID": "consul", "Service": "consul", "Meta": None}
SERVICES = [{"ID": name, "Service": name} for name in ("db", "web", "api")]
QUICK = Backoff(first_s=0.005, max_s=0.01)


class Consul:
    """A Consul without its service mesh. Its queries never block.

    Attributes:
        hidden: Services that the token may not read.
        says_so: Filtered lists have the header, as since 1.11.
    """

    def __init__(self) -> None:
        self.catalog = Registry(is_consul=True)
        self.catalog.put("one", [SERVER, *SERVICES])
        self.entries: list[dict[str, Any]] = []
        self.index = 100
        self.hidden: set[str] = set()
        self.says_so = True

    async def answer(self, request: web.Request) -> web.Response:
        """Answer any request."""
        if request.path == PATH:
            nodes = self.catalog.listed()
            for node in nodes:
                node["Services"] = [s for s in node["Services"] if s["ID"] not in self.hidden]
            filtered = {FILTERED_HEADER: "true"} if self.hidden and self.says_so else {}
            headers = {"X-Consul-Index": str(self.index), **filtered}
            return web.json_response(nodes, headers=headers)
        if request.path == "/v1/txn":
            assert self.catalog.run(tuple((await request.json())[:-1]))
            return web.json_response({"Results": [], "Errors": None})
        if request.path.endswith("/authorize"):
            rows = await request.json()
            return web.json_response([{"Allow": row["Segment"] not in self.hidden} for row in rows])
        if request.path.startswith("/v1/connect/"):
            return web.Response(status=500, text="Connect must be enabled in order to use this")
        kind = request.path.removeprefix("/v1/config/")
        rows = [e for e in self.entries if e["Kind"] == kind and e["Name"] not in self.hidden]
        return web.json_response(rows, status=401 if "/acl/" in request.path else 200)


class Both:
    """Both registries."""

    def __init__(self, consul: Consul, address: str, raftreg: Running) -> None:
        self.consul = consul
        self.raftreg = raftreg
        self._address = address

    async def run(self, *words: str) -> Ran:
        """Run a command of `raftreg bridge`."""
        where = ("--consul", self._address, "--http-addr", self.raftreg.url)
        found = await asyncio.to_thread(CliRunner().invoke, cli, ("bridge", *words, *where))
        return Ran(found.exit_code, found.stdout, found.stderr)

    @asynccontextmanager
    async def bridge(self) -> AsyncIterator[None]:
        """Run a bridge."""
        async with (
            RegistryClient([self._address], token="", backoff=QUICK, timeout_s=0.5) as consul,
            RegistryClient([self.raftreg.url], token="") as raftreg,
            asyncio.TaskGroup() as group,
        ):
            clients = {Side.CONSUL: consul, Side.RAFTREG: raftreg}
            task = group.create_task(Bridge("consul", clients.__getitem__).run())
            yield
            task.cancel()

    async def has_copies(self, *names: str) -> None:
        """Wait until raftreg has exactly these services of Consul."""

        async def holds() -> bool:
            assert set(await self.raftreg.json("GET", "/v1/catalog/services")) == {"consul", *names}
            return True

        await until("the copies are right", holds)


@pytest.fixture
async def both() -> AsyncIterator[Both]:
    consul, app = Consul(), web.Application()
    app.router.add_route("*", "/{path:.*}", consul.answer)
    async with TestServer(app, host="127.0.0.1") as mock, running(SystemClock()) as raftreg:
        await raftreg.register("s1", "consul", Service={"Meta": {HTTP_META: "127.0.0.1:1"}})
        yield Both(consul, f"127.0.0.1:{mock.port}", raftreg)


@pytest.mark.parametrize("says_so", [True, False])
async def test_a_hidden_service_keeps_its_copy(both: Both, says_so: bool) -> None:
    """A service that is really gone in the same list loses its copy."""
    both.consul.says_so = says_so
    async with both.bridge():
        await both.has_copies("db", "web", "api")
        both.consul.hidden = {"db"}
        both.consul.catalog.put("one", [SERVER, *SERVICES[:2]])
        await both.has_copies("db", "web")
    ran = await both.run("status")
    assert ran.code != 0
    assert 'the token for Consul may not read service "db"' in ran.err


async def test_a_filtered_list_is_refused_before_anything_was_copied(both: Both) -> None:
    both.consul.hidden = {"db"}
    assert "may not read all nodes and services" in (await both.run("status")).err


async def test_a_loss_by_a_restore_keeps_its_copy(both: Both) -> None:
    async with both.bridge():
        await both.has_copies("db", "web", "api")
        both.consul.index = 50
        both.consul.catalog.put("one", [SERVER, *SERVICES[:2]])

        async def is_held() -> bool:
            node = await both.raftreg.json("GET", "/v1/catalog/node/one")
            return HELD_META in node["Node"]["Meta"]

        await until("the copy is held", is_held)
        await both.has_copies("db", "web", "api")


async def test_copies_in_consul_have_a_version(both: Both) -> None:
    """Consul would otherwise add it to the stored node while it lists nodes."""
    async with both.bridge():
        await eventually(lambda: "s1-raftreg" in both.consul.catalog.nodes)
    assert VERSION_META in both.consul.catalog.nodes["s1-raftreg"]["Meta"]


async def test_the_import_needs_no_mesh_and_names_unknown_kinds(both: Both) -> None:
    both.consul.entries = [
        {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "a", "Action": "deny"}]},
        {"Kind": "file-system-certificate", "Name": "edge", "Certificate": "/etc/edge.pem"},
    ]
    ran = await both.run("import", "--write")
    assert ran.out.splitlines() == [
        "written       1 object",
        "equal         0 objects",
        "not possible  file-system-certificate/edge: raftreg has no entries of this kind",
    ], ran


async def test_the_import_deletes_nothing_that_is_hidden_or_lost(both: Both) -> None:
    """After a restore, an import without --delete accepts the state of Consul."""
    both.consul.entries = [{"Kind": "service-defaults", "Name": "mail", "Protocol": "http"}]
    await both.run("import", "--write")
    both.consul.hidden, both.consul.says_so = {"mail"}, False
    assert 'service "mail"' in (await both.run("import", "--write", "--delete")).err
    both.consul.hidden, both.consul.entries, both.consul.index = set(), [], 5
    assert "restored or replaced" in (await both.run("import", "--write", "--delete")).err
    assert "gone          service-defaults/mail" in (await both.run("import", "--write")).out
    assert "deleted       1 object" in (await both.run("import", "--write", "--delete")).out
