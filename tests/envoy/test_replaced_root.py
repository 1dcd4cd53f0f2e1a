"""Running sidecars and clients stop trusting a replaced root at its deadline."""

import asyncio
import socket
import ssl
from contextlib import suppress

from raftreg.dataplane.client import MeshClient
from raftreg.dataplane.tls_contexts import TlsContexts
from tests.envoy.environment import SIDECARS, environment
from tests.envoy.test_between_sidecars import answered
from tests.server.mesh.old_roots import let_roots_age
from tests.support.waiting import LIMIT_S, eventually


class Caller:
    """Calls a port with a fixed certificate, and offers to resume its last TLS session."""

    def __init__(self, port, context, version):
        self.port, self.context, self.session = port, context, None
        context.maximum_version = version

    def _call(self):
        with (
            suppress(ssl.SSLError, ConnectionError),
            socket.create_connection(("127.0.0.1", self.port), LIMIT_S) as raw,
            self.context.wrap_socket(raw, session=self.session) as tls,
        ):
            tls.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            if tls.recv(4096).startswith(b"HTTP/1.1 200"):
                self.session = tls.session
                return True
        return False

    async def is_served(self):
        """Call once, and return whether the service has answered."""
        return await asyncio.to_thread(self._call)

    async def is_refused(self):
        """Call once, and return whether the call has failed."""
        return not await self.is_served()


async def test_the_old_key_is_refused_and_the_mesh_works_on(monkeypatch):
    monkeypatch.setattr("raftreg.server.upkeep.PERIOD_S", 0.1)
    async with environment() as env:
        leaf = await env.ask("GET", "/v1/agent/connect/ca/leaf/web")
        roots = await env.ask("GET", "/v1/agent/connect/ca/roots")
        await env.configure("proxy-defaults", "global", Config={"protocol": "http"})
        await env.ask("PUT", "/v1/connect/ca/configuration", {"Rotate": True})
        sidecars = [made(env, kind) for kind, made in SIDECARS.items()]
        for sidecar in sidecars:
            sidecar.checks = [{"TTL": "1h", "Status": "passing"}]
            await sidecar.start()
        callers = [
            Caller(sidecar.port, TlsContexts(leaf, roots, {}).outgoing(""), version)
            for sidecar in sidecars
            for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
        ]
        for caller in callers:
            await eventually(caller.is_served)
        async with MeshClient("web", agent=env.agent.http_address) as client:
            await answered(sidecars[0], sidecars[0], "/", 200)
            assert (await client.get("http://envoy/")).status == 200
            identity = client._source.identity
            assert len(identity.outgoing().get_ca_certs()) == 2
            let_roots_age(monkeypatch, days=6.01)
            for caller in callers:
                await eventually(caller.is_refused)
            await eventually(lambda: len(identity.outgoing().get_ca_certs()) == 1)
            # The new certificates still carry the signature of the old root.
            await answered(*sidecars, "/", 200)
            await answered(*reversed(sidecars), "/", 200)
            assert (await client.get("http://envoy/")).status == 200
