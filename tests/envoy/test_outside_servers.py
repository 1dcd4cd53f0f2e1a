"""Outside servers and their names: each kind of caller reaches the same ones."""

import asyncio
import socket
import ssl
from pathlib import Path
from typing import Any

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import pytest

from raftreg_agent.mesh.xds.resources import clusters
from raftreg_agent.mesh.xds.resources.messages import socket as address_of
from raftreg_agent.mesh.xds.resources.messages import typed
from tests.envoy import test_outside
from tests.envoy.environment import Answer, EnvoySidecar, Sidecar
from tests.envoy.outside_servers import SERVERS, tls_server
from tests.envoy.test_outside import NAME, Api, Outside, gets
from tests.support.streams import stream_server
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.asyncio(loop_scope="session")

caller, out = test_outside.caller, test_outside.out


async def outcome(caller: Sidecar, api: str) -> tuple[int, str]:
    """Return status and reason of a call, once the sidecar knows the instance."""

    async def found() -> Answer:
        answer = await caller.call(api)
        assert answer.status not in (404, 503), answer
        return answer

    answer = await until("a call to the instance", found, limit_s=20)
    return answer.status, answer.reason


def expected(caller: Sidecar, status: int, envoy: int = 0) -> tuple[int, str]:
    status = (envoy if isinstance(caller, EnvoySidecar) else 0) or status
    return status, "" if status == 200 else "upstream-failed"


@pytest.mark.short
@pytest.mark.parametrize("name", SERVERS)
async def test_servers(shared: dict[str, Sidecar], tmp_path: Path, api: str, name: str) -> None:
    out, row = Outside(shared["own"].environment, tmp_path), SERVERS[name]
    out.ca.private_key_pem.write_to_path(tmp_path / "ca.key")
    async with tls_server(row, NAME, tmp_path) as port:
        await out.add_port(api, port, **out.client_files())
        for caller in shared.values():
            assert await outcome(caller, api) == expected(caller, row.status, row.envoy)


async def test_client_certificate_after_the_handshake(
    caller: Sidecar, out: Outside, api: str
) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        tls = writer.get_extra_info("ssl_object")
        try:
            tls.verify_client_post_handshake()
        except ssl.SSLError:  # the client has not offered it
            writer.close()
            return
        writer.write(b"H")  # also sends the request for the certificate
        await eventually(lambda: has_certificate(tls))
        writer.write(b"TTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")

    context = out.context()
    context.verify_mode, context.post_handshake_auth = ssl.CERT_REQUIRED, True
    async with stream_server(serve, tls=context) as port:
        await out.add_port(api, port, **out.client_files())
        assert await outcome(caller, api) == expected(caller, 200, envoy=502)


def has_certificate(tls: ssl.SSLObject) -> bool:
    try:
        return bool(tls.getpeercert())
    except ValueError:  # the exchange is under way
        return False


async def test_scheme_of_grpc(shared: dict[str, Sidecar], tmp_path: Path, api: str) -> None:
    """Envoy sends `:scheme: https`, which is entry 7 of HPACK's table (RFC 7541, appendix A)."""
    caller, blocks = shared["envoy"], []
    out = Outside(caller.environment, tmp_path)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(24)  # the preface; frames follow (RFC 9113, section 4.1)
        while not blocks:
            head = await reader.readexactly(9)
            payload = await reader.readexactly(int.from_bytes(head[:3]))
            if head[3] == 1:
                blocks.append(payload)
        writer.close()

    context = out.context()
    context.set_alpn_protocols(["h2"])
    async with stream_server(serve, tls=context) as port:
        await out.add_port(api, port, DisableAutoHostRewrite=True)
        await out.env.configure("service-defaults", api, Protocol="grpc")
        await outcome(caller, api)
    after_authority = 2 + (blocks[0][1] & 0x7F)
    assert set(blocks[0][after_authority:][:3]) == {0x82, 0x84, 0x87}  # GET, /, https


class NameServer(asyncio.DatagramProtocol):
    """Gives each name both loopback addresses, or fails.

    Attributes:
        failures: Number of failed queries; None while queries succeed.
        code: Response code of failed queries.
    """

    failures: int | None = 0
    code = dns.rcode.SERVFAIL

    def connection_made(self, transport: Any) -> None:
        """Keep the transport."""
        self.transport = transport

    def datagram_received(self, data: bytes, addr: Any) -> None:
        """Respond to a query."""
        response = dns.message.make_response(dns.message.from_wire(data))
        (asked,) = response.question
        if self.failures is None:
            address = "127.0.0.1" if asked.rdtype == dns.rdatatype.A else "::1"
            response.answer.append(dns.rrset.from_text(asked.name, 0, "IN", asked.rdtype, address))
        else:
            response.set_rcode(self.code)
            self.failures += 1
        self.transport.sendto(response.to_wire(), addr)


@pytest.mark.parametrize("alive", ["127.0.0.1", "::1"])
async def test_name_with_a_dead_address(
    caller: Sidecar, out: Outside, api: str, alive: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once the name was found, no call fails, also while the name server does."""
    transport, names = await asyncio.get_running_loop().create_datagram_endpoint(
        NameServer, ("127.0.0.1", 0)
    )
    out.env.parts.callback(transport.close)
    config = typed(
        "envoy.extensions.network.dns_resolver.cares.v3.CaresDnsResolverConfig",
        resolvers=[address_of(*transport.get_extra_info("sockname"))],
    )
    asks_here = {
        "typed_dns_resolver_config": {"name": "cares", "typed_config": config},
        "dns_refresh_rate": "0.2s",
    }
    for name in ("BY_NAME", "_BY_ONE_NAME"):
        monkeypatch.setattr(clusters, name, getattr(clusters, name) | asks_here)
    look_up = socket.getaddrinfo

    def found(host: str, *rest: Any, **options: Any) -> list[Any]:
        if host == NAME and names.failures is not None:
            raise socket.gaierror(socket.EAI_AGAIN, "")
        hosts = ("127.0.0.1", "::1") if host == NAME else (host,)
        return [row for each in hosts for row in look_up(each, *rest, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", found)
    server = Api(api)
    async with stream_server(server.serve, alive, tls=out.context()) as port:
        await out.add_port(api, port, NAME)
        is_envoy = isinstance(caller, EnvoySidecar)
        await gets(caller, api, 503 if is_envoy else 502)
        names.failures = None
        assert await outcome(caller, api) == (200, "")
        for code in (dns.rcode.SERVFAIL, dns.rcode.NXDOMAIN):
            names.failures, names.code = 0, code
            if is_envoy:
                await eventually(lambda: names.failures > 24)
            assert [(await caller.call(api)).status for _ in range(4)] == [200] * 4, code
        await out.env.ask("PUT", "/v1/catalog/deregister", {"Node": f"external-{api}"})
        await gets(caller, api, 503)
