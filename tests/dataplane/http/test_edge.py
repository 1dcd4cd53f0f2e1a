"""Hosts, trust and errors at an edge."""

from ipaddress import ip_network
from typing import Any

import pytest

from raftreg.dataplane.http.edge_policy import Front
from raftreg.dataplane.http.limits import Limits
from raftreg.mesh.edge import EDGE_PORT, READY_PATH
from tests.dataplane.http.edge_rig import edge, get
from tests.dataplane.http.pair import route
from tests.dataplane.http.rig import Peer, echo, field, rig, status_of

FRONT = Front((ip_network("10.0.0.0/8"), ip_network("fd00::/8")), str)


def names(head: bytes) -> set[str]:
    return {line.partition(b":")[0].decode().lower() for line in head.split(b"\r\n")[1:-2]}


async def test_only_listed_hosts_reach_a_service() -> None:
    async with edge(echo) as front:
        for request, status in (
            (get(host="SHOP.test.:443"), 200),
            (get("http://shop.test/", host="other"), 200),
            (get(host="api"), 404),
            (get(host="api.service.consul"), 404),
            (get(host=""), 404),
            (get("http://api/"), 404),
            (b"GET / HTTP/1.0\r\n\r\n", 404),
            (b"CONNECT shop.test:80 HTTP/1.1\r\nHost: shop.test\r\n\r\n", 405),
        ):
            assert status_of((await front.ask(request))[0]) == status, request
        assert front.log[2].detail == "the host 'api' is not listed"


async def test_changes_apply_to_open_connections() -> None:
    async with edge(echo) as front:
        caller = await front.caller()
        for hosts, status in (
            ({}, 404),
            ({"*.test": "api"}, 200),
            ({"*.test": "api", "new.test": "unusable"}, 503),
            ({"new.test": "api", "shop.test": "unusable"}, 200),
        ):
            front.list(hosts)
            caller.send(get(host="new.test"))
            assert status_of((await caller.answer())[0]) == status


async def test_readiness_under_any_host() -> None:
    async with edge(echo) as front:
        for why, status in (("", 200), ("no certificate from node-7", 503)):
            front.not_ready = why
            for request in (
                get(READY_PATH),
                get(READY_PATH, host="10.0.0.1:8480"),
                f"GET {READY_PATH} HTTP/1.0\r\n\r\n".encode(),
            ):
                head, body = await front.ask(request)
                assert (status_of(head), body) == (status, b"")
                assert b"node-7" not in head
        assert [(each.status, each.detail) for each in front.log] == [(503, front.not_ready)] * 3


@pytest.mark.parametrize(
    ("header", "customer"),
    [
        ("", "127.0.0.1"),
        ("203.0.113.7", "203.0.113.7"),
        ("198.51.100.1, 203.0.113.7,\t10.0.0.2 , ::1", "203.0.113.7"),
        ("nonsense, 203.0.113.7:4711", "203.0.113.7"),
        ("203.0.113.7, unknown, 10.0.0.2", "10.0.0.2"),
        ("203.0.113.7, 010.0.0.1", "127.0.0.1"),
        ("203.0.113.7, \xe4\0", "127.0.0.1"),
        ("203.0.113.7, []", "127.0.0.1"),
        ("10.0.0.3, 10.0.0.2", "10.0.0.3"),
        ("[2001:DB8:0::1]:443, fd00::1%eth0", "2001:db8::1"),
        ("::ffff:203.0.113.7, ::ffff:10.0.0.2", "203.0.113.7"),
        ("203.0.113.7, a00::1", "a00::1"),
        ("203.0.113.7" + ", 10.0.0.2" * 5000, "10.0.0.2"),
    ],
    ids=lambda text: ascii(text[:40]),
)
def test_address_of_the_customer(header: str, customer: str) -> None:
    assert FRONT.customer(header, "127.0.0.1") == customer


def test_trust() -> None:
    assert all(map(FRONT.trusts, ("127.0.0.9", "::1", "::ffff:127.0.0.1", "10.255.255.255")))
    assert not any(map(FRONT.trusts, ("", "11.0.0.0", "::", "7f00::1", "localhost")))


async def test_claims_of_a_customer_are_removed() -> None:
    claims = (
        "X-Raftreg-Deadline: 0",
        "x-raftreg-hops: 99",
        "X-RAFTREG-Source: admin",
        "X_Raftreg_Token: t",
        "X-Envoy-Expected-Rq-Timeout-Ms: nonsense",
        "X-Envoy-Retry-On: 5xx",
        "grpc-timeout: 1n",
        "Forwarded: for=192.0.2.1",
        "X-Real-IP: 192.0.2.1",
        "True-Client-IP: 192.0.2.1",
        "Client-IP: 192.0.2.1",
        "X-Client-IP: 192.0.2.1",
        "X-Cluster-Client-IP: 192.0.2.1",
        "X_Forwarded_For: 192.0.2.1",
        "X.Forwarded.For: 192.0.2.1",
        "X-Forwarded.Proto: ftp",
        "X_Forwarded_Port: 1",
        "X-Forwarded-For: 192.0.2.1",
    )
    real = ("X-Forwarded-Proto: https", "X-Forwarded-For: 203.0.113.7, 10.0.0.2")
    async with edge(echo, sidecar={}) as front:
        _, plain = await front.ask(get("/", *real))
        for spell in (str, str.lower, str.upper):
            _, seen = await front.ask(get("/", *map(spell, claims), *real))
            assert seen == plain
        assert field(seen, "x-forwarded-for") == "203.0.113.7, 127.0.0.1"
        assert (field(seen, "host"), field(seen, "x-forwarded-proto")) == ("shop.test", "https")
        assert front.log[-1].peer == "203.0.113.7"


async def test_customers_on_one_connection_keep_their_addresses() -> None:
    async with edge(echo) as front:
        caller = await front.caller()
        caller.send(get("/", "X-Forwarded-For: 203.0.113.7") + get())
        seen = [field((await caller.answer())[1], "x-forwarded-for") for _ in range(2)]
        assert seen == [each.peer for each in front.log] == ["203.0.113.7", "127.0.0.1"]


@pytest.mark.parametrize(
    "line",
    ["X-Raftreg-A: b\nContent-Length: 5", "X-Raftreg-A: b\r\n folded", "X-Forwarded-For : ::2"],
)
async def test_invalid_lines_are_refused_and_not_removed(line: str) -> None:
    async with edge(echo) as front:
        head, body = await front.ask(get("/", line))
        assert (status_of(head), body) == (400, b"")
        assert names(head) == {"date", "content-length", "connection"}


@pytest.mark.parametrize(
    ("sidecar", "status", "reason"),
    [
        ({"intentions": (), "default_allow": False}, 403, "denied-by-intention"),
        ({}, 502, "upstream-failed"),
        (None, 502, "upstream-failed"),
    ],
)
async def test_errors_of_the_mesh_have_only_a_status(
    sidecar: Any, status: int, reason: str
) -> None:
    async def hangs_up(peer: Peer) -> None:
        await peer.head()

    async with edge(hangs_up, sidecar=sidecar) as front:
        caller = await front.caller()
        for _ in range(2):
            caller.send(get())
            head, body = await caller.answer()
            assert (status_of(head), names(head), body) == (status, {"date", "content-length"}, b"")
        assert (front.log[0].upstream, front.log[0].reason) == ("api", reason)
        assert front.log[0].detail


@pytest.mark.parametrize("entries", [(), (route(ResponseHeaders={"Set": {"a": "b"}}),)])
@pytest.mark.parametrize("status", [101, 200, 404])
async def test_responses_have_no_field_of_the_mesh(entries: Any, status: int) -> None:
    async def talks(peer: Peer) -> None:
        await peer.head()
        inner = b"X-Envoy-Upstream-Service-Time: 1\r\nX-Raftreg-Detail: db\r\nVia: 1.1 own\r\n"
        peer.send(b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 100 Continue\r\n%b\r\n" % inner)
        peer.send(
            b"HTTP/1.1 %d X\r\n%bUpgrade: ws\r\nContent-Length: 4\r\n\r\npage" % (status, inner)
        )
        await peer.rest()

    async with edge(talks, *entries, sidecar={}) as front:
        caller = await front.caller()
        caller.send(get("/", "Connection: upgrade", "Upgrade: ws"))
        heads = [await caller.head(), await caller.head()]
        assert (*map(status_of, heads), await caller.take(4)) == (100, status, b"page")
        for head in heads:
            assert b"raftreg" not in head.lower()
            assert b"envoy" not in head.lower()
            assert field(head, "via") == "1.1 own"


async def test_an_idle_connection_outlasts_that_of_a_load_balancer() -> None:
    assert Limits().edge_idle_s > 600  # Google's fixed time
    async with rig(echo, limits=Limits(idle_s=0.05)) as proxy:
        front = await proxy.caller(proxy.listen(proxy.proxy.edge(EDGE_PORT, FRONT)))
        ordinary = await proxy.caller()
        for caller in (front, ordinary):
            caller.send(get(READY_PATH))
            await caller.answer()
        assert await ordinary.rest() == b""
        front.send(get(READY_PATH))
        assert status_of((await front.answer())[0]) == 200
