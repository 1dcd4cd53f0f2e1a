"""Calls that go well, and requests that can't be sent."""

import re
from typing import Any

import msgspec
import pytest
from aiohttp import web

from raftreg.dataplane.client import (
    BadAnswer,
    BadStatus,
    MeshClient,
    MeshRefused,
    NotInMesh,
    Reason,
)
from raftreg.errors import ConfigurationError, InvalidRequest, NotFound, TooLarge
from tests.dataplane.client.rigs import at_rest, client, echoes, running, says


class Order(msgspec.Struct):
    """Response body of a service."""

    id: int


async def test_get() -> None:
    """The answer of an instance, with where it came from; the URL arrives as it was written."""
    async with running(echoes) as api, client(api.address) as mesh:
        answer = await mesh.get("http://api/a%2Fb?open=1", params={"of": "a b"})
        assert (answer.status, answer.ok, answer.attempts) == (200, True, 1)
        assert answer.instance == api.address
        assert answer.instead_of is None
        assert answer.headers["x-served"] == "yes"
        came = await answer.json()
        assert (came["method"], came["target"]) == ("GET", "/a%2Fb?open=1&of=a+b")
        assert came["headers"]["host"] == "api"
        assert 14_000 < int(came["headers"]["x-raftreg-deadline"]) <= 15_000
        assert "api/a%2Fb" in repr(answer)
        assert at_rest(mesh)


@pytest.mark.parametrize(
    ("options", "body", "kind"),
    [
        ({"json": {"id": 7}}, '{"id":7}', "application/json"),
        ({"json": Order(7)}, '{"id":7}', "application/json"),
        ({"data": b"raw"}, "raw", "application/octet-stream"),
        ({"data": bytearray(b"raw")}, "raw", "application/octet-stream"),
        ({"data": "héh"}, "héh", "text/plain; charset=utf-8"),
        ({"data": {"a": "1 2"}}, "a=1+2", "application/x-www-form-urlencoded"),
        ({"data": "<a/>", "headers": {"Content-Type": "text/xml"}}, "<a/>", "text/xml"),
    ],
)
async def test_bodies(options: Any, body: str, kind: str) -> None:
    """A body is sent with the content type of its kind, unless the caller sets another."""
    async with running(echoes) as api, client(api.address) as mesh:
        came = await (await mesh.post("http://api/orders", **options)).json()
        assert (came["body"], came["headers"]["content-type"]) == (body, kind)


async def test_methods() -> None:
    """Each HTTP method has a function."""
    async with running(says({"id": 3})) as api, client(api.address) as mesh:
        for call in (mesh.get, mesh.head, mesh.post, mesh.put, mesh.patch, mesh.delete):
            assert (await call("http://api/")).ok
        assert [each[0] for each in api.requests] == [
            *("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE")
        ]


async def test_json_of_a_type() -> None:
    """An answer is held to the type that is asked for."""
    async with running(says({"id": 3}), says({"id": "x"})) as api, client(api.address) as mesh:
        assert (await (await mesh.get("http://api/")).json(Order)).id == 3
        other = await mesh.get("http://api/")
        with pytest.raises(BadAnswer, match="id"):
            await other.json(Order)


async def test_text() -> None:
    """Text is read by its charset, as far as that is one; a compressed body arrives whole."""

    async def speaks(request: web.Request) -> web.StreamResponse:
        charset = request.query["charset"]
        response = web.Response(
            body="größer".encode("latin-1" if charset == "latin-1" else "utf-8"),
            headers={"Content-Type": f"text/plain; charset={charset}"},
        )
        response.enable_compression()
        return response

    async with running(speaks) as api, client(api.address) as mesh:
        for charset in ("latin-1", "utf-8", "nonsense"):
            answer = await mesh.get("http://api/", params={"charset": charset})
            assert await answer.text() == "größer"


async def test_bad_status() -> None:
    """An answer with a bad status is an answer; it raises when it is asked to."""
    async with running(says("no such order", status=404)) as api, client(api.address) as mesh:
        answer = await mesh.get("http://api/orders/9")
        assert not answer.ok
        with pytest.raises(BadStatus, match=r"orders/9: 404: .*no such order") as caught:
            answer.raise_for_status()
        assert caught.value.status == 404


@pytest.mark.parametrize(
    ("url", "told"),
    [
        ("http://api.example.org/", "names no service"),
        ("http://127.0.0.1/", "names no service"),
        ("http://[::1]/", "names no service"),
        ("http://localhost/", "names no service"),
        ("/orders", "a URL without a host names no service"),
        ("https://api/", "write http://api/"),
        ("http://api:8080/", "leave the port out"),
    ],
)
async def test_other_hosts(url: str, told: str) -> None:
    """A URL without a service name is refused before anything is sent."""
    async with client() as mesh:
        with pytest.raises(NotInMesh, match=told):
            await mesh.get(url)


async def test_names() -> None:
    """A service is found by the names that DNS knows, too."""
    async with running(says(1)) as api, client(others={"v2.api": api.address}) as mesh:
        for host in ("v2.api", "V2.API", "v2.api.service.consul", "v2.api.service.consul."):
            assert (await mesh.get(f"http://{host}/")).ok
        with pytest.raises(NotFound, match=re.escape("no service 'other'")):
            await mesh.get("http://other/")


@pytest.mark.parametrize(
    "options",
    [
        {"headers": {"X-Bad": "a\r\nb: c"}},
        {"data": b"1", "json": 1},
        {"data": 7},
        {"json": object()},
    ],
)
async def test_unsendable(options: Any) -> None:
    """A request that can't be sent is the caller's error, and leaves no trace."""
    async with running(says(1)) as api, client(api.address) as mesh:
        with pytest.raises(InvalidRequest):
            await mesh.post("http://api/", **options)
        assert at_rest(mesh)
        assert not api.requests


async def test_too_large() -> None:
    """An answer over the limit is not held in memory, told or untold its length."""

    async def talks(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        for _ in range(100):
            await response.write(bytes(1000))
        return response

    async with running(says("x" * 60_000), talks) as api, client(api.address) as mesh:
        mesh.body_bytes_max = 50_000
        for _ in range(2):
            with pytest.raises(TooLarge, match="stream"):
                await mesh.get("http://api/")
        async with mesh.stream("GET", "http://api/") as answer:
            with pytest.raises(TooLarge):
                await answer.read()
        assert at_rest(mesh)


async def test_route() -> None:
    """A route changes path and headers on the way, and refuses what it does not know."""
    router = {
        "Kind": "service-router",
        "Name": "api",
        "Routes": [
            {
                "Match": {
                    "HTTP": {"PathPrefix": "/old/", "Header": [{"Name": "X-A", "Exact": "1"}]}
                },
                "Destination": {
                    "PrefixRewrite": "/new/",
                    "RequestHeaders": {"Set": {"x-b": "2"}, "Remove": ["x-a"]},
                    "ResponseHeaders": {"Add": {"x-c": "3"}, "Remove": ["x-served"]},
                },
            }
        ],
    }
    http = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
    async with running(echoes) as api:
        mesh = MeshClient.local({"api": [api.address]}, entries=[http, router])
        async with mesh:
            answer = await mesh.get("http://api/old/x%20y?q=1", headers={"X-A": "1"})
            other = await mesh.get("http://api/old/x")
    came = await answer.json()
    assert came["target"] == "/new/x%20y?q=1"
    assert came["headers"]["x-b"] == "2"
    assert "x-a" not in came["headers"]
    assert answer.headers["x-c"] == "3"
    assert "x-served" not in answer.headers
    assert (await other.json())["target"] == "/old/x"


async def test_subsets() -> None:
    """Parts of a service are called by name, and by the rules of its entries."""
    resolver = {"Kind": "service-resolver", "Name": "api", "Subsets": {"v1": {}, "v2": {}}}
    splitter = {
        "Kind": "service-splitter",
        "Name": "api",
        "Splits": [{"Weight": 100, "ServiceSubset": "v2"}, {"Weight": 0, "ServiceSubset": "v1"}],
    }
    http = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
    async with running(says(1)) as one, running(says(2)) as two:
        places = {"api": [one.address], "v2.api": [two.address]}
        async with MeshClient.local(places, entries=[http, resolver, splitter]) as mesh:
            assert await (await mesh.get("http://api/")).json() == 2
            assert await (await mesh.get("http://v2.api/")).json() == 2
        assert not one.requests


@pytest.mark.parametrize(
    ("entry", "told"),
    [
        ({"Kind": "service-defaults", "Name": "api", "Raftreg": {"Bulkhed": {}}}, "Bulkhed"),
        (
            {"Kind": "service-defaults", "Name": "api", "Raftreg": {"Budget": {"Ratio": 99}}},
            "Ratio",
        ),
        ({"Kind": "service-resolver", "Name": "api", "DefaultSubset": "v9"}, "v9"),
        ({"Kind": "service-splitter", "Name": "api", "Splits": [{"Weight": 100}]}, "protocol"),
    ],
)
def test_bad_entries(entry: Any, told: str) -> None:
    """Entries are held to the registry's rules."""
    with pytest.raises(InvalidRequest, match=told):
        MeshClient.local({"api": []}, entries=[entry])


def test_bad_address() -> None:
    """An address that is none is refused at once."""
    with pytest.raises(ConfigurationError):
        MeshClient.local({"api": ["not an address"]})


async def test_nobody_there() -> None:
    """Without an instance the refusal says so, and that nothing was sent."""
    async with MeshClient.local({"api": []}) as mesh:
        with pytest.raises(
            MeshRefused, match="api: there is no healthy instance of api; is"
        ) as caught:
            await mesh.get("http://api/")
        refused = caught.value
        assert (refused.reason, refused.status) == (Reason.NO_INSTANCE, 503)
        assert (refused.upstream, refused.attempts, refused.definite) == ("api", 0, True)
