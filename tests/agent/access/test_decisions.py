"""Agents decide by their copy of the tables of access control."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import aiohttp
import pytest

from raftreg.config import AccessSettings, AgentSettings
from raftreg.config.acl import AclTokens
from raftreg.core.access.commands import AclConfigure, AclTokenDelete
from raftreg.core.access.records import Mode
from raftreg.core.commands import Register
from raftreg.core.snapshots.encoding import snapshot
from raftreg.http.access import exposure
from raftreg.http.access.permissions import UNDECLARED
from raftreg.http.operation import needs_of
from raftreg.model import Node, ServiceInstance, Status
from raftreg.runtime.clock import SystemClock
from raftreg_agent.access import decisions, host_rights
from raftreg_agent.app import AgentApp
from tests.agent.registry import Registry, agent_of, registry
from tests.agent.servers_rig import running, servers, settings_for
from tests.server.access_rig import MANAGEMENT, let_anonymous, put_token, token, turn_on

pytestmark = pytest.mark.usefixtures("virtual_time")

READ_ALL = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
NODE_N1 = f'node "n1" {{ policy = "write" }} {READ_ALL}'
WRITE_WEB = 'service "web" { policy = "write" }'


class Http:
    """Requests to an agent."""

    def __init__(self, app: AgentApp, session: aiohttp.ClientSession) -> None:
        self._base = f"http://{app.http_address}/v1/"
        self._session = session

    async def __call__(
        self, method: str, path: str, secret: str = "", json: Any = None
    ) -> tuple[int, str]:
        """Return status and body."""
        headers = {"X-Consul-Token": secret} if secret else {}
        url = self._base + path
        async with self._session.request(method, url, json=json, headers=headers) as answer:
            return answer.status, await answer.text()


@pytest.fixture
async def found() -> AsyncIterator[Registry]:
    """Run a server that enforces access control."""
    async with registry(acl=AccessSettings(enabled=True, enforce=False)) as made:
        await turn_on(made)
        yield made


@asynccontextmanager
async def agent(
    found: Registry, secret: str, **fields: Any
) -> AsyncIterator[tuple[AgentApp, Http]]:
    """Run an agent with a token, and wait until it has the tables."""
    acl = AccessSettings(tokens=AclTokens(agent=secret))
    async with (
        running(agent_of(found, acl=acl, **fields)) as app,
        aiohttp.ClientSession() as session,
    ):
        await app.view.ready.wait()
        yield app, Http(app, session)


async def test_the_default_token_stays_secret(found: Registry) -> None:
    """Programs without a token act by it, and don't learn its secret."""
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT, default=MANAGEMENT))
    async with running(agent_of(found, acl=acl)) as app, aiohttp.ClientSession() as session:
        await app.view.ready.wait()
        status, body = await Http(app, session)("GET", "acl/token/self")
        assert (status, json.loads(body)["SecretID"]) == (200, "<hidden>")


@pytest.mark.parametrize("is_local", [True, False])
async def test_a_local_default_token_does_not_count_for_the_network(
    found, eventually, monkeypatch, is_local
):
    """Neither in the view, nor in forwarded or shared reads; each is asked twice."""
    monkeypatch.setattr("raftreg.http.connection_kind.ConnectionKind.is_local", is_local)
    acl = AccessSettings(
        tokens=AclTokens(agent=MANAGEMENT, default=MANAGEMENT), default_token_local=True
    )
    async with running(agent_of(found, acl=acl)) as app, aiohttp.ClientSession() as session:
        await app.view.ready.wait()
        http = Http(app, session)
        await http("PUT", "kv/hidden", MANAGEMENT)
        await http("PUT", "agent/service/register", MANAGEMENT, {"Name": "hidden"})
        await eventually(lambda: app.view.catalog.instances("hidden"))
        reads = ("kv/?recurse", "health/service/hidden?passing", "catalog/services?dc=dc1")
        for path in (*reads, "agent/services?filter=") * 2:
            for option in ("", "&stale", "&index=1&wait=10ms"):
                assert ("hidden" in (await http("GET", path + option))[1]) is is_local, path


async def test_every_route_names_a_permission() -> None:
    """One without a declaration would need `acl:write`."""
    app = AgentApp(AgentSettings(node="n1"), SystemClock(), Random(1))
    routes = app.application.router.routes()
    assert not [route for route in routes if needs_of(route.handler) is UNDECLARED]


async def test_a_service_needs_its_own_permission(found: Registry, eventually: Any) -> None:
    """A new token works at once. Its secret is neither in the log nor in a snapshot."""
    own = await token(found, NODE_N1, "n1")
    async with agent(found, own) as (app, http):
        await eventually(lambda: found.status("n1") is Status.PASSING)
        web = {"Name": "web", "Port": 80}
        status, text = await http("PUT", "agent/service/register", json=web)
        assert (status, "anonymous token lacks permission 'service:write'" in text) == (403, True)
        secret = await token(found, WRITE_WEB + READ_ALL, "web")
        assert await http("PUT", "agent/service/register", secret, web) == (200, "")
        assert found.machine.state.catalog.service("n1", "web") is not None
        assert secret not in b"".join(snapshot(found.machine.state)).decode("latin-1")
        assert await http("GET", "agent/services") == (200, "{}")
        assert '"web"' in (await http("GET", "agent/services", secret))[1]
        assert (await http("GET", "agent/services", "unknown"))[0] == 403
        assert app.local.ledger.refused == {}


@pytest.mark.parametrize(
    "taken",
    [
        {"ID": "db"},
        {"Check": {"CheckID": "db-alive", "TTL": "1h"}},
        {"Check": {"CheckID": "disk", "TTL": "1h"}},
        {"ID": "proxy-of-db", "Port": 1, "Connect": {"SidecarService": {}}},
        {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "db"}},
    ],
)
async def test_a_registration_takes_nothing_from_others(found: Registry, taken: Any) -> None:
    """Whoever may write a service may replace neither another one nor a check of theirs."""
    own = await token(found, NODE_N1 + 'service_prefix "" { policy = "write" }', "n1")
    writes = 'service "web" { policy = "write" } service "web-sidecar-proxy" { policy = "write" }'
    async with agent(found, own) as (app, http):
        alive = {"CheckID": "db-alive", "TTL": "1h"}
        proxy = {"ID": "proxy-of-db-sidecar-proxy", "Name": "db-proxy"}
        for body in ({"Name": "db", "Check": alive}, proxy):
            assert await http("PUT", "agent/service/register", own, body) == (200, "")
        disk = {"Name": "disk", "TTL": "1h"}
        assert await http("PUT", "agent/check/register", own, disk) == (200, "")
        before = (dict(app.local.state.services), dict(app.local.state.checks))
        web = await token(found, writes, "web")
        assert (await http("PUT", "agent/service/register", web, {"Name": "web"} | taken))[0] == 403
        assert (app.local.state.services, app.local.state.checks) == before


@pytest.mark.parametrize(
    "target",
    [{"AliasService": "db"}, {"AliasNode": "n2"}, {"AliasNode": "n2", "AliasService": "db"}],
)
async def test_an_alias_check_copies_only_what_its_caller_may_read(
    found: Registry, eventually: Any, target: Any
) -> None:
    """Its output has those of the checks that it refers to."""
    own = await token(found, NODE_N1 + WRITE_WEB + 'service "db" { policy = "write" }', "n1")
    db = ServiceInstance(node="n2", id="db", name="db")
    await found.server.write(Register(node=Node(name="n2", address="10.0.0.2"), service=db))
    async with agent(found, own) as (app, http):
        assert await http("PUT", "agent/service/register", own, {"Name": "db"}) == (200, "")
        await eventually(lambda: app.view.catalog.service("n2", "db"))
        secret = await token(found, WRITE_WEB, "web")
        web = {"Name": "web", "Check": {"CheckID": "copy", **target}}
        alone = {"Name": "copy", "ServiceID": "web", **target}
        assert (await http("PUT", "agent/service/register", secret, web))[0] == 403
        assert await http("PUT", "agent/service/register", secret, {"Name": "web"}) == (200, "")
        assert (await http("PUT", "agent/check/register", secret, alone))[0] == 403
        more = WRITE_WEB + READ_ALL
        await token(found, more, "web")
        await eventually(lambda: more in {row.rules for row in app.view.acl.policies.values()})
        assert await http("PUT", "agent/service/register", secret, web) == (200, "")


async def test_a_service_whose_token_was_deleted_can_be_removed(
    found: Registry, eventually: Any
) -> None:
    """Its health is still updated, and whoever may write the host may remove it."""
    own = await token(found, NODE_N1, "n1")
    async with agent(found, own) as (_, http):
        secret = await token(found, WRITE_WEB, "web")
        web = {"Name": "web", "Check": {"CheckID": "c", "TTL": "1h", "Status": "passing"}}
        assert await http("PUT", "agent/service/register", secret, web) == (200, "")
        accessor = await put_token(found, secret, [])
        assert (await found.server.write(AclTokenDelete(accessors=(accessor,)))).result
        assert (await http("PUT", "agent/check/fail/c"))[0] == 403
        assert await http("PUT", "agent/check/fail/c", own) == (200, "")
        check = found.machine.state.catalog.check("n1", "c")
        assert check is not None
        assert check.status is Status.CRITICAL
        assert await http("PUT", "agent/service/deregister/web", own) == (200, "")
        assert found.machine.state.catalog.service("n1", "web") is None


async def test_a_refused_registration_is_told_and_tried_again(
    found: Registry, eventually: Any, tmp_path: Path
) -> None:
    """A definition file names no token, and that of the agent does not suffice at first."""
    (tmp_path / "web.json").write_text('{"service": {"name": "web"}}')
    own = await token(found, NODE_N1, "n1")
    async with agent(found, own, config_dir=str(tmp_path)) as (app, _):
        refused = app.local.ledger.refused
        await eventually(
            lambda: "lacks permission 'service:write'" in refused.get("service web", "")
        )
        assert found.status("n1") is not None
        await token(found, NODE_N1 + WRITE_WEB, "n1")
        await eventually(lambda: found.machine.state.catalog.service("n1", "web"))
        await eventually(lambda: not refused)


async def test_a_request_without_a_token_never_gets_that_of_the_agent(found: Registry) -> None:
    """The server decides about forwarded requests by their own token."""
    async with agent(found, MANAGEMENT) as (_, http):
        assert (await http("PUT", "kv/a"))[0] == 403
        assert (await http("GET", "health/service/consul"))[1] == "[]"
        assert (await http("GET", "health/service/consul?cached"))[1] == "[]"
        assert await http("PUT", "kv/a", MANAGEMENT) == (200, "true")
        assert '"s1"' in (await http("GET", "health/service/consul?cached", MANAGEMENT))[1]
        await let_anonymous(found, READ_ALL)
        assert '"s1"' in (await http("GET", "health/service/consul"))[1]


async def test_an_agent_that_restarts_without_servers_decides_as_before(
    found: Registry, tmp_path: Path, eventually: Any
) -> None:
    """It also answers as before, and tells the true age of its answers."""
    fields = {"data_dir": str(tmp_path)}
    reader = await token(found, READ_ALL, "reader")
    async with agent(found, MANAGEMENT, **fields) as (app, http):
        await eventually(lambda: app.view.catalog.instances("consul"))
        assert '"s1"' in (await http("GET", "health/service/consul?cached", reader))[1]
    assert (tmp_path / "view.saved").stat().st_mode & 0o777 == 0o600
    async with agent(found, MANAGEMENT, join=("127.0.0.1:1",), **fields) as (app, http):
        assert app.view.address == ""
        assert '"s1"' in (await http("GET", "health/service/consul?cached", reader))[1]
        assert (await http("GET", "health/service/consul?cached"))[1] == "[]"
        assert (await http("GET", "agent/self"))[0] == 403
        assert (await http("GET", "health/service/consul?cached", "unknown"))[0] == 403


async def test_a_saved_view_from_before_enforcement_opens_nothing(
    found: Registry, tmp_path: Path, eventually: Any
) -> None:
    """Without a token the agent can't learn who may do what now, only that somebody decides it."""
    path = "health/service/consul?cached"
    await found.server.write(AclConfigure(mode=Mode.AUDIT, expected_mode=Mode.ENFORCE))
    async with agent(found, "", data_dir=str(tmp_path)) as (app, http):
        await eventually(lambda: app.view.catalog.instances("consul"))
        assert '"s1"' in (await http("GET", path))[1]
    await found.server.write(AclConfigure(mode=Mode.ENFORCE, expected_mode=Mode.AUDIT))
    async with agent(found, "", data_dir=str(tmp_path)) as (app, http):
        await eventually(lambda: app.view.refusal)
        assert (await http("GET", path))[0] == 403
        assert not app.dns.view.catalog().instances("consul")


async def test_a_new_cluster_without_an_epoch_feeds_agents() -> None:
    """The leader writes the epoch a moment after its election, and a feed may begin before."""
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
    async with servers() as (server,):
        server.history.epoch = ""
        async with running(settings_for(server, acl=acl)) as app, aiohttp.ClientSession() as http:
            await app.view.ready.wait()
            assert (await Http(app, http)("GET", "agent/services"))[0] == 200


async def test_an_agent_without_a_token_refuses_everything(
    found: Registry, eventually: Any
) -> None:
    """The servers do not tell it who may do what, but that somebody decides it."""
    async with running(agent_of(found)) as app, aiohttp.ClientSession() as session:
        await eventually(lambda: app.view.refusal)
        status, text = await Http(app, session)("PUT", "agent/leave", MANAGEMENT)
        assert (status, "acl.agent_token_file" in text) == (403, True)


async def test_a_blocking_query_wakes_when_the_rights_change(
    found: Registry, eventually: Any
) -> None:
    """The response has another index, so that the client takes it."""
    caller = await token(found, "", "caller")
    async with agent(found, MANAGEMENT) as (app, http), asyncio.TaskGroup() as tasks:
        index = app.view.catalog.index
        path = f"health/service/consul?cached&wait=60s&index={index}"

        asked = tasks.create_task(http("GET", path, caller))
        await eventually(lambda: app.view.hub.count)
        await token(found, READ_ALL, "caller")
        assert '"s1"' in (await asked)[1]


async def test_audit_mode_refuses_nothing_and_reports(
    found: Registry, eventually: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader learns the permission that is missing at the agent."""
    monkeypatch.setattr(host_rights, "REPORT_EVERY_S", 0.1)
    await found.server.write(AclConfigure(mode=Mode.AUDIT, expected_mode=Mode.ENFORCE))
    async with agent(found, MANAGEMENT) as (_, http):
        assert (await http("PUT", "agent/service/register", json={"Name": "web"}))[0] == 200
        await eventually(lambda: "agent n1" in found.server.access_reports._reports)
        known = await found.server.access_reports.known()
        assert [each.name for node, each in known.denials if node == "n1"] == ["web"]


async def test_audit_mode_does_not_let_everybody_set_tokens(found: Registry) -> None:
    """A recovery token that a stranger sets now would administer this agent later."""
    await found.server.write(AclConfigure(mode=Mode.AUDIT, expected_mode=Mode.ENFORCE))
    async with agent(found, MANAGEMENT) as (_, http):
        path, body = "agent/token/agent_recovery", {"Token": "chosen"}
        assert (await http("PUT", path, json=body))[0] == 403
        assert await http("PUT", path, MANAGEMENT, body) == (200, "")


@pytest.mark.parametrize("cause", ["enabled", "network"])
async def test_an_agent_that_needs_access_control_is_closed_without_it(
    eventually, monkeypatch, cause
):
    """It opens by itself once the cluster has it."""
    if cause == "network":
        monkeypatch.setattr(decisions, "exposed_api", lambda _: "10.0.0.5:8500")
    acl = AccessSettings(enabled=cause == "enabled", tokens=AclTokens(agent=MANAGEMENT))
    async with (
        registry() as found,
        running(agent_of(found, acl=acl)) as app,
        aiohttp.ClientSession() as session,
    ):
        await app.view.ready.wait()
        http = Http(app, session)
        for request in (("PUT", "kv/a"), ("GET", "catalog/nodes?stale"), ("GET", "agent/self")):
            status, text = await http(*request)
            assert (status, "RAFTREG_ACL_OPEN" in text) == (403, True)
        assert "access_control_missing" in [each.code for each in app.local.problems.all()]
        await turn_on(found)
        await eventually(lambda: not app.access.authorizer.lacks_tables())
        assert await http("PUT", "kv/a", MANAGEMENT) == (200, "true")


@pytest.mark.parametrize("path", ["acl/bootstrap", "acl/boot%73trap", "acl//bootstrap"])
async def test_an_agent_forwards_no_bootstrap_of_another_host(found, monkeypatch, path):
    asked = []
    monkeypatch.setattr(exposure, "is_from_this_host", asked.append)
    async with agent(found, MANAGEMENT) as (app, http):
        assert (await http("PUT", path))[0] == 403
        assert [each.get_extra_info("sockname")[1] for each in asked] == [app.http_port]
