"""Fake agent that also serves certificates, signed as the servers sign them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Any

from aiohttp import web

from raftreg.core.mesh.connect_ca import Authority, Root
from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.runtime.clock import SystemClock
from raftreg.schema import json
from raftreg.server.mesh.ca_routes import roots_json
from raftreg.server.mesh.certificates import new_root, sign_leaf
from raftreg_agent.mesh.leaf_keys import new_key
from tests.dataplane.agent_stand import AgentStand

CLUSTER = "01234567-aaaa-bbbb-cccc-0123456789ab"


class AuthorityStand(AgentStand):
    """Signs a certificate for any service with the newest root."""

    def __init__(self) -> None:
        super().__init__()
        self.roots: tuple[Root, ...] = (self._root(None),)
        self.index = 1
        self.broken = False
        #: The servers' clock is behind this host's by this time.
        self.behind_s = 0.0
        #: Number of refused blocking queries, as of an agent that is stopping; None: all wait.
        self.sent_away: int | None = None
        self._changed = asyncio.Condition()

    async def rotate(self, *, forget: bool = False) -> None:
        """Sign with a new root from now on.

        Args:
            forget: The earlier roots are not trusted any more.
        """
        root = self._root(None if forget else self.roots[0])
        await self.trust(root, *(() if forget else self.roots))

    async def trust(self, *roots: Root) -> None:
        """Change the roots; the first one signs."""
        async with self._changed:
            self.roots = roots
            self.index += 1
            self._changed.notify_all()

    def leaf(self, service: str, *, datacenter: str = "dc1") -> dict[str, Any]:
        """Return a certificate with its key, in the agent's format."""
        now_s = SystemClock().wall() - self.behind_s
        identity = ServiceIdentity(f"{CLUSTER}.consul", datacenter, service)
        key, csr = new_key(identity)
        leaf = sign_leaf(
            self.roots[0],
            csr,
            trust_domain=identity.trust_domain,
            datacenter=datacenter,
            now_s=now_s,
            ttl_s=3600,
        )
        return {
            "SerialNumber": leaf.serial,
            "CertPEM": leaf.certificate,
            "PrivateKeyPEM": "nonsense" if self.broken else key,
            "Service": service,
            "ServiceURI": identity.uri,
            "ValidAfter": moment(now_s - 60),
            "ValidBefore": moment(now_s + 3600),
            "CreateIndex": 1,
            "ModifyIndex": self.index,
        }

    def add_routes(self, app: web.Application) -> None:
        """Add the routes for roots and certificates."""
        app.router.add_get("/v1/agent/connect/ca/roots", self._roots)
        app.router.add_get("/v1/agent/connect/ca/leaf/{service}", self._leaf)

    def _root(self, previous: Root | None) -> Root:
        return new_root(CLUSTER, now_s=SystemClock().wall(), ttl_s=36_000, previous=previous)

    async def _roots(self, request: web.Request) -> web.Response:
        await self._wait(request)
        return self._answer(roots_json(Authority(cluster_id=CLUSTER, roots=self.roots)))

    async def _leaf(self, request: web.Request) -> web.Response:
        await self._wait(request)
        return self._answer(self.leaf(request.match_info["service"]))

    async def _wait(self, request: web.Request) -> None:
        if self.sent_away is not None and "index" in request.query:
            self.sent_away += 1
            raise web.HTTPInternalServerError(text="the agent is stopping")
        async with self._changed:
            while int(request.query.get("index", "0")) == self.index:
                await self._changed.wait()

    def _answer(self, body: object) -> web.Response:
        return web.Response(body=json.dumps(body), headers={"X-Consul-Index": str(self.index)})


@asynccontextmanager
async def authority_stand() -> AsyncIterator[AuthorityStand]:
    """Run a fake agent with certificates."""
    stand = AuthorityStand()
    await stand.start()
    try:
        yield stand
    finally:
        await stand.stop()


def moment(unix_s: float) -> str:
    """Return a time in RFC 3339 format."""
    return datetime.fromtimestamp(unix_s, UTC).isoformat()
