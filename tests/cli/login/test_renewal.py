"""Programs that run on while the token in their file is replaced, and the former one ends."""

import asyncio
from contextlib import aclosing

import pytest

from raftreg.client.access.defaults import find_target
from raftreg.client.api import RegistryClient
from raftreg.client.liveness.program_check import RUNNING
from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.core.commands import AclTokenDelete
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.edge.registration import EdgeRegistration
from raftreg.dataplane.sidecar.registration import Registration
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import Forbidden
from raftreg.model import Status
from raftreg_cli.commands.definition import ServiceOptions
from raftreg_cli.supervise.instance import Instance
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import MANAGEMENT, put_policy, put_token, token, turn_on
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")

OF_AGENT = 'node_prefix "" { policy = "write" } service_prefix "" { policy = "read" }'
OF_PROGRAM = " ".join(f'{kind}_prefix "" {{ policy = "write" }}' for kind in ("service", "key"))


class Host:
    """An agent that may write no service, and the token file of a program."""

    def __init__(self, server, file):
        self.server, self.file, self.accessor = server, file, ""
        self.agent = self.admin = None

    async def renew(self, secret):
        """Replace the file's token, and delete the former one. "" only deletes."""
        former = self.accessor
        if secret:
            policy = await put_policy(self.server, OF_PROGRAM)
            self.accessor = await put_token(self.server, secret, [policy])
            self.file.write_text(secret)
        await self.server.server.write(AclTokenDelete(accessors=(former,)))

    def target(self):
        """Return the agent's address with the token file."""
        return find_target(self.agent.http_address, token_file=str(self.file))

    async def statuses(self):
        """Return the statuses of the checks of services in the catalog."""
        checks = (await self.admin.request("GET", "/v1/health/state/any")).json()
        return {each["Status"] for each in checks if each["ServiceID"]}

    async def shows(self, status):
        """Wait until all these checks have a status."""

        async def holds():
            return await self.statuses() == {status}

        await eventually(holds)


@pytest.fixture
async def host(tmp_path):
    async with registry() as server:
        await turn_on(server)
        acl = AccessSettings(tokens=AclTokens(agent=await token(server, OF_AGENT, "agent")))
        async with (
            running(agent_of(server, acl=acl, renew_s=5.0, lease_ttl_s=600.0)) as app,
            RegistryClient(app.http_address, token=MANAGEMENT) as admin,
        ):
            found = Host(server, tmp_path / "token")
            found.agent, found.admin = app, admin
            await found.renew("first")
            yield found


async def test_a_watch_goes_on_until_the_file_has_no_valid_token(host):
    await host.admin.kv.put("k", b"1")
    async with (
        RegistryClient(host.target()) as client,
        aclosing(client.watch("/v1/kv/k", lambda found: found.body, params={"raw": ""})) as changes,
    ):

        async def change(secret):
            await asyncio.sleep(1)  # virtual: the query blocks by then
            await host.renew(secret)
            await host.admin.kv.put("k", secret.encode())

        await anext(changes)
        found, _ = await asyncio.gather(anext(changes), change("second"))
        assert found.value == b"second"
        found, _ = await asyncio.gather(anext(changes), change(""), return_exceptions=True)
        assert isinstance(found, Forbidden)


async def test_a_waiting_sidecar_is_not_refused(host):
    await host.admin.kv.put("k", b"1")
    async with AgentClient.of(host.target()) as agent, asyncio.TaskGroup() as tasks:
        params = {"index": (await agent.ask("GET", "/v1/kv/k")).index}
        tasks.create_task(agent.ask("GET", "/v1/kv/k", params=params, wait_s=60))
        await asyncio.sleep(1)
        await host.renew("second")
        await host.admin.kv.put("k", b"2")


@pytest.mark.parametrize("kind", ["run", "sidecar", "edge"])
async def test_a_registration_gets_the_new_token(host, kind):
    """The agent needs a valid token to register the instance anew, as after a long partition."""
    async with (
        RegistryClient(host.target()) as client,
        AgentClient.of(host.target()) as agent,
        asyncio.TaskGroup() as tasks,
    ):
        program = Instance(client, ServiceOptions(name="web"))
        settings = SidecarSettings(service="web", local_port=80, port=1, bind="127.0.0.1")
        sidecar = Registration(agent, settings, lambda _: None)
        program.report(RUNNING)
        sidecar.serving = True
        edge = EdgeRegistration(agent, "edge", "127.0.0.1", 1, lambda: None)
        edge.report(80, Status.PASSING, "")
        keep = {"run": program.keep, "sidecar": sidecar.run, "edge": edge.run}[kind]
        keeping = tasks.create_task(keep())
        await host.shows("passing")
        await host.renew("second")
        for _ in range(20):
            await asyncio.sleep(0.5)
            assert await host.statuses() == {"passing"}
        assert host.agent.local.host.row_tokens.held() - {""} == {"second"}
        keeping.cancel()
