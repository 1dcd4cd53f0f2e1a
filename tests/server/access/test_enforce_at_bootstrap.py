"""A cluster that starts with `enforce`, until its leader has turned access control on."""

import aiohttp
import dns.asyncquery
import dns.message
import pytest

from raftreg.config import AccessSettings, AgentSettings, HttpLimits
from raftreg.config.acl import AclTokens
from raftreg.core.access.records import Mode, hash_secret
from raftreg.runtime.clock import SystemClock
from raftreg.server import upkeep as server_upkeep
from raftreg.server.access.upkeep import AccessUpkeep
from raftreg_agent.access import decisions
from tests.agent.servers_rig import running as agent_running
from tests.server.access_rig import MANAGEMENT, by, turn_on
from tests.server.conftest import running
from tests.server.process_rig import server_process
from tests.support.waiting import eventually

ENFORCE = AccessSettings(
    enabled=True, enforce=True, tokens=AclTokens(initial_management=MANAGEMENT)
)
REQUESTS = (
    ("PUT", "/v1/kv/early"),
    ("GET", "/v1/kv/early?stale"),
    ("GET", "/v1/snapshot"),
    ("GET", "/v1/acl/tokens"),
    ("GET", "/v1/agent/self"),
    ("GET", "/v1/internal/view-index"),
)


class SlowLeader:
    """Lets a leader propose its commands for access control one by one."""

    def __init__(self, monkeypatch):
        self.allowed = 0
        next_command = AccessUpkeep.next_command

        def slowly(upkeep):
            if not self.allowed:
                return None
            self.allowed -= 1
            return next_command(upkeep)

        monkeypatch.setattr(AccessUpkeep, "next_command", slowly)
        monkeypatch.setattr(server_upkeep, "PERIOD_S", 0.01)


async def statuses(http, requests=REQUESTS, **options):
    found = set()
    for method, path in requests:
        async with http.request(method, path, **options) as response:
            found.add(response.status)
    return found


@pytest.mark.parametrize("fast_path", [True, False])
async def test_no_request_gets_through_at_the_first_start(monkeypatch, tmp_path, fast_path):
    """After each step of the leader, all callers are asked to try again, or the rules count."""
    leader, limits = SlowLeader(monkeypatch), HttpLimits(fast_path=fast_path)
    requests = (*REQUESTS, ("PUT", "/v1/acl/bootstrap"))
    async with server_process(tmp_path, acl=ENFORCE, http=limits) as (parts, http):
        state = parts.machine.state
        for step_is_done in (
            lambda: state.catalog.instances("consul"),
            lambda: state.acl.token_with(hash_secret(MANAGEMENT)),
        ):
            await eventually(step_is_done)
            assert await statuses(http, requests) == {500}
            assert await statuses(http, requests, **by(MANAGEMENT)) == {500}
            query = dns.message.make_query("consul.service.consul", "A")
            reply = await dns.asyncquery.udp(query, "127.0.0.1", port=parts.settings.dns_port)
            assert not reply.answer
            leader.allowed = 1
        await eventually(lambda: state.acl.is_on)
        assert await statuses(http, requests) == {403}
        assert await statuses(http, **by(MANAGEMENT)) == {200}


@pytest.mark.parametrize("acl", [ENFORCE, AccessSettings(tokens=AclTokens(agent=MANAGEMENT))])
async def test_an_agent_answers_nobody_meanwhile(monkeypatch, tmp_path, acl):
    """It gets no view in which access control is off."""
    SlowLeader(monkeypatch)
    monkeypatch.setattr(decisions, "CONFIRM_S", 0.05)
    async with server_process(tmp_path, acl=ENFORCE) as (parts, _):
        join = (parts.settings.local_http,)
        settings = AgentSettings(node="n1", http_port=0, dns_port=-1, join=join, acl=acl)
        async with (
            agent_running(settings) as app,
            aiohttp.ClientSession(f"http://{app.http_address}") as http,
        ):
            requests = (("PUT", "/v1/agent/service/register"), ("GET", "/v1/agent/self"))
            assert await statuses(http, requests, json={"Name": "web"}) == {500}
            assert not app.view.ready.is_set()


async def test_an_operator_can_turn_access_control_off_again(monkeypatch):
    """Servers are restarted one at a time for that, so some still have `enforce`."""
    SlowLeader(monkeypatch)
    async with running(SystemClock(), acl=ENFORCE) as api:
        for mode in (Mode.ENFORCE, Mode.AUDIT, Mode.OFF):
            await turn_on(api, mode)
        assert await api.json("PUT", "/v1/kv/open", data=b"1") is True
