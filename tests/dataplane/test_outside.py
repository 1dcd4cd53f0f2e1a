"""Calls to outside services: from the registry's rows, through an agent, to the bytes on a wire."""

import ssl
from contextlib import asynccontextmanager
from hashlib import sha256

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from raftreg.core import levels
from raftreg.core.commands import ConfigDelete, Register, RestoreChunk
from raftreg.core.snapshots.encoding import snapshot
from raftreg.dataplane.http.pools import OUTSIDE_AGE_S
from raftreg.model import TLS_MARK, Check, Node, ServiceInstance, Status
from tests.agent.mesh.test_compile import Mesh
from tests.dataplane.http.rig import Instance, Peer, echo, field, rig, status_of
from tests.http.tls_rig import Authority
from tests.support.streams import stream_server

NAME = "api.pay.test"
CHARGE = b"GET /charge HTTP/1.1\r\nHost: 127.0.0.1:9300\r\nAuthorization: secret\r\n"
END = b"\r\n"


class Shop(Mesh):
    """A registry with the HTTPS API `api`, and the peers that could get its requests."""

    def __init__(self, authority: Authority) -> None:
        super().__init__()
        self.state.level = levels.OLDEST  # at which an entry may drop the TLS of instances
        self.authority = authority
        self.requests: list[bytes] = []
        self.leaked = bytearray()
        self.statuses: list[int] = []
        self.connections = self.port = self.plain_port = 0

    async def serve(self, reader, writer) -> None:
        """Be the API."""
        peer = Peer(reader, writer)
        self.connections += 1
        while True:
            self.requests.append(await peer.head())
            status = self.statuses.pop(0) if self.statuses else 200
            peer.send(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n" % status)

    async def listen_in(self, reader, writer) -> None:
        """Be a peer without TLS."""
        self.leaked += await reader.read(65536)
        writer.close()

    def place(self, node: str, name: str, port: int, **fields) -> None:
        """Register an instance."""
        row = ServiceInstance(node=node, id=name, name=name, port=port, **fields)
        self.run(Register(node=Node(name=node, address="127.0.0.1"), service=row))

    def list(self, **fields) -> None:
        """Write the entry."""
        self.configure("terminating-gateway", "external", Services=[{"Name": "api", **fields}])

    def list_with_tls(self, **fields) -> None:
        """Write the entry of an HTTPS API."""
        self.list(**{"SNI": NAME, "CAFile": self.authority.path("ca.pem"), **fields})

    def unlist(self) -> None:
        """Delete the entry."""
        self.run(ConfigDelete(kind="terminating-gateway", name="external"))

    async def call(self, request: bytes = CHARGE, upstream: str = "api") -> tuple[int, bytes]:
        """Send a request under the present configuration; return status and body."""
        self.proxy.apply(self.config(upstream, service="web"))
        port = self.proxy.listen(self.proxy.proxy.upstream(upstream))
        head, body = await self.proxy.ask(request + END, port)
        return status_of(head), body


@asynccontextmanager
async def shop_of(tmp_path):
    shop = Shop(Authority(tmp_path))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    shop.authority.ca.issue_cert(NAME).configure_cert(context)
    async with (
        stream_server(shop.serve, tls=context) as shop.port,
        stream_server(shop.listen_in) as shop.plain_port,
        rig() as shop.proxy,
    ):
        shop.list_with_tls()
        marks = {"meta": {TLS_MARK: "required"}, "connect": {"Native": True}}
        shop.place("external-api", "api", shop.port, **marks)
        shop.place("n1", "other", shop.plain_port)
        yield shop
    assert b"secret" not in shop.leaked


async def test_the_api_gets_its_own_name_and_nothing_of_the_mesh(tmp_path):
    inner = (
        b"X-Forwarded-For: 10.0.0.1\r\nX-Raftreg-Hops: 2\r\nX-Raftreg-Deadline: 900\r\n"
        b"traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\r\nBaggage: a=b\r\n"
    )
    async with shop_of(tmp_path) as shop:
        assert (await shop.call(CHARGE + inner))[0] == 200
        host = f"Host: {NAME}:{shop.port}".encode()
        assert shop.requests[0].split(b"\r\n")[1:] == [host, b"Authorization: secret", b"", b""]
        shop.list_with_tls(DisableAutoHostRewrite=True)
        await shop.call()
        assert field(shop.requests[1], "host") == "127.0.0.1:9300"


async def test_a_restored_plaintext_instance_gets_no_request_while_the_entries_stay(tmp_path):
    async with shop_of(tmp_path) as shop:
        former = Shop(shop.authority)
        former.list()
        former.place("external-api", "api", shop.plain_port)
        data = b"".join(snapshot(former.state))
        last = {"last": True, "sha256": sha256(data).hexdigest(), "keep_entries": True}
        assert shop.run(RestoreChunk(restore_id="r", sequence=0, data=data, **last)) is True
        assert (await shop.call())[0] == 502
        assert shop.leaked.startswith(b"\x16\x03")  # a handshake of TLS


async def test_a_failed_request_is_retried(tmp_path):
    async with shop_of(tmp_path) as shop:
        shop.statuses = [503]
        assert (await shop.call())[0] == 200
        assert len(shop.requests) == 2


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"SNI": "other.test"}, b"no valid certificate for other.test"),
        ({"CAFile": ""}, b"by the system's roots"),
        ({"CAFile": "/missing/ca.pem"}, b"/missing/ca.pem"),
    ],
)
async def test_an_unverified_peer_gets_no_request(tmp_path, fields, cause):
    async with shop_of(tmp_path) as shop:
        await shop.call()  # leaves a pooled connection
        shop.list_with_tls(**fields)
        status, body = await shop.call()
        assert (status, len(shop.requests)) == (502, 1)
        assert cause in body
        assert b"TLS failed" in body
        assert b"firewall" not in body


async def test_the_log_has_each_cause_once_although_the_breaker_opens(tmp_path):
    async with shop_of(tmp_path) as shop:
        with capture_logs() as logs:
            shop.list_with_tls(SNI="other.test")
            await shop.call()
            shop.list_with_tls(CAFile="/missing/ca.pem")
            bodies = [(await shop.call())[1] for _ in range(30)]
    assert b"circuit breaker" in bodies[-1]
    name, file = (each for each in logs if each["event"] == "connection_failed")
    assert "no valid certificate for other.test" in name["reason"]
    assert "/missing/ca.pem" in file["reason"]
    assert (file["upstream"], file["instance"]) == ("api", f"127.0.0.1:{shop.port}")


async def test_a_replaced_file_is_read_again(tmp_path):
    async with shop_of(tmp_path) as shop:
        right = (tmp_path / "ca.pem").read_bytes()
        Authority(tmp_path)
        assert (await shop.call())[0] == 502
        (tmp_path / "ca.pem").write_bytes(right + b"\n" * 99)
        assert (await shop.call())[0] == 200


@pytest.mark.parametrize(
    "change", [Shop.unlist, Shop.list, lambda shop: shop.list_with_tls(SNI="")]
)
async def test_without_a_name_to_verify_no_instance_is_called(tmp_path, change):
    async with shop_of(tmp_path) as shop:
        shop.place("n1", "api", shop.plain_port)
        change(shop)
        status, body = await shop.call()
        assert (status, shop.requests, shop.leaked) == (503, [], b"")
        assert b"api needs TLS" in body


async def test_an_instance_without_the_mark_must_prove_the_name_too(tmp_path):
    async with shop_of(tmp_path) as shop:
        shop.place("external-api", "api", shop.plain_port)
        assert (await shop.call())[0] == 502
        assert shop.leaked.startswith(b"\x16\x03")


async def test_sni_in_an_entry_of_any_name_demands_tls(tmp_path):
    linked = {"Name": "other", "SNI": NAME, "CAFile": str(tmp_path / "ca.pem")}
    async with shop_of(tmp_path) as shop:
        shop.configure("terminating-gateway", "from-consul", Services=[linked])
        shop.list(Name="other")
        assert (await shop.call(upstream="other"))[0] == 502
        shop.place("n1", "other", shop.port)
        assert (await shop.call(upstream="other"))[0] == 200


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("service-resolver", {"Redirect": {"Service": "other"}}),
        ("service-resolver", {"Failover": {"*": {"Targets": [{"Service": "other"}]}}}),
        ("service-splitter", {"Splits": [{"Weight": 100.0, "Service": "other"}]}),
        ("service-router", {"Routes": [{"Destination": {"Service": "other"}}]}),
        (
            "service-defaults",
            {"Raftreg": {"Fallback": {"Steps": [{"Service": {"Service": "other"}}]}}},
        ),
    ],
)
async def test_no_entry_leads_the_request_to_another_service(tmp_path, kind, body):
    async with shop_of(tmp_path) as shop:
        shop.configure(kind, "api", **body)
        shop.configure("service-resolver", "alias", Redirect={"Service": "api"})
        for name in ("api", "alias"):
            assert (await shop.call(upstream=name))[0] == 200
        shop.statuses = [503] * 9
        await shop.call()
        shop.unlist()
        assert (await shop.call())[0] == 503
        assert shop.leaked == b""


async def test_a_proxy_that_knows_no_outside_services_sends_nothing(tmp_path):
    async with shop_of(tmp_path) as shop:
        shop.place("external-api", "api", shop.plain_port)
        shop.proxy.apply(replace(shop.config("api", service="web"), outside={}))
        assert status_of((await shop.proxy.ask(CHARGE + END))[0]) == 502


async def test_the_callers_proxy_enforces_intentions(tmp_path):
    reads = [{"Action": "allow", "HTTP": {"PathPrefix": "/charge"}}]
    async with shop_of(tmp_path) as shop:
        shop.configure("service-intentions", "*", Sources=[{"Name": "*", "Action": "deny"}])
        assert (await shop.call())[0] == 403
        assert list(shop.config("api", service="web").endpoints.values()) == [()]
        shop.configure("service-intentions", "api", Sources=[{"Name": "WEB", "Permissions": reads}])
        assert (await shop.call())[0] == 200
        assert (await shop.call(CHARGE.replace(b"/charge", b"/refund")))[0] == 403
        assert len(shop.requests) == 1


async def test_a_failover_obeys_the_intentions_of_an_outside_service(tmp_path):
    reads = [{"Action": "deny", "HTTP": {"PathPrefix": "/charge"}}]
    async with shop_of(tmp_path) as shop:
        shop.configure("service-resolver", "own", Failover={"*": {"Service": "api"}})
        assert (await shop.call(upstream="own"))[0] == 200
        shop.configure("service-intentions", "api", Sources=[{"Name": "web", "Permissions": reads}])
        assert (await shop.call(upstream="own"))[0] == 503


async def test_strict_exempts_a_listed_service_and_other_entries_list_nothing(tmp_path):
    async with shop_of(tmp_path) as shop:
        plain = await Instance(echo).start()
        shop.place("external-api", "api", plain.port)
        shop.configure("service-defaults", "api", MutualTLSMode="strict")
        shop.configure("terminating-gateway", "gateway", Services=[{"Name": "api"}])
        shop.list(Name="*")
        assert (await shop.call())[0] == 503
        shop.list()
        status, body = await shop.call()
        assert (status, field(body, "host")) == (200, f"127.0.0.1:{plain.port}")
        await plain.stop()


async def test_the_last_instance_is_called_although_the_servers_cannot_reach_it(tmp_path):
    async with shop_of(tmp_path) as shop:
        node = shop.state.catalog.nodes["external-api"]
        check = Check(node=node.name, check_id="c", name="c", service_id="api")
        shop.run(Register(node=node, checks=(replace(check, status=Status.CRITICAL),)))
        assert (await shop.call())[0] == 200


async def test_a_busy_connection_is_replaced_after_a_minute(tmp_path):
    async with shop_of(tmp_path) as shop:
        pools = shop.proxy.proxy.pools
        await shop.call()
        pools.sweep(0.0)
        pools.sweep(OUTSIDE_AGE_S - 1)
        await shop.call()
        assert shop.connections == 1
        pools.sweep(OUTSIDE_AGE_S)
        await shop.call()
        assert shop.connections == 2
