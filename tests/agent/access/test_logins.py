"""An agent reports the tokens of logins that its host uses."""

from bench.issuer import RULE
from raftreg.client.api import RegistryClient
from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.core.login import table
from raftreg.http.access import token_uses
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.login.conftest import issuer
from tests.support.waiting import eventually

ROOT = "11111111-1111-4111-8111-111111111111"


async def test_a_registration_keeps_its_token_in_use(monkeypatch):
    monkeypatch.setattr(token_uses, "PERIOD_S", 0.01)
    monkeypatch.setattr(token_uses, "PERIODS_PER_HOUR", 2)
    monkeypatch.setattr(table, "RECORD_EVERY_MS", 1)
    acl = AccessSettings(enabled=True, enforce=True, tokens=AclTokens(initial_management=ROOT))
    async with (
        registry(acl=acl) as found,
        running(agent_of(found, acl=AccessSettings(tokens=AclTokens(agent=ROOT)))) as host,
        RegistryClient(host.http_address, token=ROOT) as client,
    ):
        await client.request("PUT", "/v1/acl/auth-method", json=issuer().method())
        await client.request("PUT", "/v1/acl/binding-rule", json=RULE)
        held, unused = [await client.acl.login("ci", issuer().sign()) for _ in range(2)]
        await eventually(lambda: held["AccessorID"] in host.view.acl.tokens)
        body, headers = {"Name": "web"}, {"X-Consul-Token": held["SecretID"]}
        await client.request("PUT", "/v1/agent/service/register", json=body, headers=headers)

        logins, records = found.machine.state.logins, set()
        created_ms = logins.used_ms[unused["AccessorID"]]

        def is_recorded_again_and_again():
            records.add(logins.used_ms[held["AccessorID"]])
            return len(records) > 10

        await eventually(is_recorded_again_and_again)
        assert (logins.used_ms[unused["AccessorID"]], logins.any_used_ms) == (created_ms, 0)
