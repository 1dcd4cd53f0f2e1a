"""An agent of west, which is joined with east."""

import aiohttp
import dns.asyncquery
import dns.message
import dns.rcode
import pytest

from raftreg.config import AgentSettings
from raftreg.config.acl import AccessSettings, AclTokens
from tests.agent.servers_rig import running
from tests.cli.relay import Relay
from tests.server.access_rig import token
from tests.server.datacenters.conftest import ADMIN, pair, site
from tests.support.waiting import LIMIT_S, eventually, until

__all__ = ["pair", "site"]

READS = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" } '


class Host:
    """The agent, with a management session to it, and the relay to its server."""

    def __init__(self, app, http, relay):
        self.app, self.http, self.relay, self.remote = app, http, relay, app.local.remote

    async def get(self, path):
        """Return the JSON of a successful response."""
        async with self.http.get(path) as response:
            assert response.status == 200, await response.text()
            return await response.json()

    async def dig(self, name, rdtype="A"):
        """Return the values of the answers, and additional addresses by name; or else the code."""
        query = dns.message.make_query(f"{name}.consul", rdtype)
        reply = await dns.asyncquery.udp(query, "127.0.0.1", LIMIT_S, self.app.dns_port)
        found = [str(value) for rrset in reply.answer for value in rrset]
        found += [f"{rrset.name}={rrset[0]}" for rrset in reply.additional]
        return " ".join(found) or dns.rcode.to_text(reply.rcode())

    async def sees(self, name, expected, rdtype="A"):
        """Wait for an answer."""

        async def check():
            found = await self.dig(name, rdtype)
            assert found == expected
            return True

        await until(name, check)


@pytest.fixture
async def host(pair):
    """The agent h1. The policy `dns` decides what its DNS shows."""
    west, _ = pair
    tokens = AclTokens(
        agent=await token(west, READS + 'node "h1" { policy = "write" }', "agent"),
        dns=await token(west, READS, "dns"),
    )
    async with Relay("127.0.0.1", west.server.port) as relay:
        settings = AgentSettings(
            node="h1",
            http_port=0,
            dns_port=0,
            join=(relay.address,),
            lease_ttl_s=120,
            acl=AccessSettings(tokens=tokens),
        )
        async with (
            running(settings) as app,
            aiohttp.ClientSession(f"http://{app.http_address}", **ADMIN) as http,
        ):
            await eventually(lambda: app.local.remote.directory().peers and app.view.is_current)
            yield Host(app, http, relay)
