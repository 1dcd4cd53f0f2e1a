"""The web page asks an agent, too, what its user may do."""

import aiohttp

from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import MANAGEMENT, by, token, turn_on


async def test_an_agent_tells_the_permissions_of_a_token() -> None:
    """As Consul's agents do. A server decides."""
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
    asked = [{"Resource": "service", "Access": "write", "Segment": name} for name in ("a", "b")]
    async with registry() as found:
        await turn_on(found)
        secret = await token(found, 'service "a" { policy = "write" }')
        async with (
            running(agent_of(found, acl=acl)) as app,
            aiohttp.ClientSession(f"http://{app.http_address}") as session,
            session.post("/v1/internal/acl/authorize", json=asked, **by(secret)) as answer,
        ):
            assert answer.status == 200
            assert [each["Allow"] for each in await answer.json()] == [True, False]
