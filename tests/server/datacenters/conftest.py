"""Datacenters of one server each, all with the setting `dc1`, behind relays that can be cut."""

from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest

from raftreg.runtime.clock import SystemClock
from raftreg.server.datacenters import lookups, remote
from tests.cli.relay import Relay
from tests.server.access_rig import MANAGEMENT, by, turn_on
from tests.server.conftest import Running, running
from tests.support.waiting import LIMIT_S, eventually

ADMIN = by(MANAGEMENT)


class SkippingClock(SystemClock):
    """The system's clock, which a test can put forward."""

    skipped_s = 0.0

    def monotonic(self):
        """Return the seconds, with those that were skipped."""
        return super().monotonic() + self.skipped_s


@dataclass
class Site(Running):
    """A datacenter. The others reach it through `relay`."""

    name: str
    relay: Relay

    def terms(self, **more):
        """Return the body for its side of a join."""
        is_open = self.server.context.settings.https_port < 0
        return {"Name": self.name, "Addresses": [self.relay.address], "Insecure": is_open, **more}

    async def admin(self, method, path, body=None):
        """Send a request with the management token, which must succeed."""
        return await self.json(method, path, json=body, **ADMIN)

    async def invite(self, **more):
        """Return an invitation."""
        return (await self.admin("PUT", "/v1/datacenters/invite", self.terms(**more)))["Invitation"]

    async def use(self, word, **more):
        """Try to join; return status and body."""
        body = self.terms(Invitation=word, **more)
        return (await self.ask("PUT", "/v1/datacenters/join", json=body, **ADMIN))[:2]

    async def join(self, other, **more):
        """Join, with the same terms on both sides, and wait for both copies."""
        status, body = await self.use(await other.invite(**more), **more)
        assert status == 200, body
        await eventually(lambda: self.of(other).copy.is_current and other.of(self).copy.is_current)

    async def add(self, node, service, **fields):
        """Register an instance."""
        body = {"Node": node, "Address": "10.0.0.1", "Service": {"Service": service}, **fields}
        await self.admin("PUT", "/v1/catalog/register", body)

    async def grant(self, other, rules):
        """Let another datacenter do what these rules allow."""
        name = f"policy-{self.machine.state.index}"
        await self.admin("PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
        await self.admin("PUT", f"/v1/datacenter/{other.name}", {"Policies": [name]})

    def of(self, other):
        """Return its `Remote` for another site."""
        return self.server.datacenters.by_name[other.name]

    def lose(self, other):
        """Cut the way to another site, as if that had happened 20 s ago."""
        other.relay.cut()
        self.clock.skipped_s += 20


@pytest.fixture
async def site(monkeypatch):
    """Return a function that starts a datacenter; see `running` for its settings."""
    monkeypatch.setattr(remote, "POLL_EVERY_S", 0.1)
    monkeypatch.setattr(lookups, "CONFIRM_S", LIMIT_S)
    started = []

    async def start(name, *, enforce=False, **given):
        api = await stack.enter_async_context(running(SkippingClock(), seed=len(started), **given))
        port = given.get("https_port", api.server.port)
        relay = await stack.enter_async_context(Relay("127.0.0.1", port))
        if enforce:
            await turn_on(api)
        started.append(Site(**vars(api), name=name, relay=relay))
        return started[-1]

    async with AsyncExitStack() as stack:
        yield start


@pytest.fixture
async def pair(site):
    """West and east, joined, with access control. East has the service api on n1."""
    west, east = await site("west", enforce=True), await site("east", enforce=True)
    await east.add("n1", "api")
    await west.join(east)
    return west, east
