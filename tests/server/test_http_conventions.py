"""Requests as other clients send them, and responses as they expect them."""

import asyncio

import pytest

from tests.server.conftest import Running


async def _raw(api: Running, *parts: bytes) -> bytes:
    """Sends bytes on a connection of its own, and reads until the server closes it."""
    reader, writer = await asyncio.open_connection("127.0.0.1", api.server.port)
    writer.writelines(parts)
    answers = await reader.read()
    writer.close()
    await writer.wait_closed()
    return answers


def _head(line: str, *fields: str) -> bytes:
    return "\r\n".join(
        [f"{line} HTTP/1.1", "Host: a", *fields, "Connection: close", "", ""]
    ).encode()


async def test_a_path_in_utf8(api: Running) -> None:
    """`/v1/kv/ü`, as curl sends it, is the same key as the escaped form."""
    put = _head("PUT /v1/kv/ü", "Content-Length: 1")
    assert b" 200 " in await _raw(api, put, b"1")
    assert (await api.json("GET", "/v1/kv/%C3%BC"))[0]["Key"] == "ü"


@pytest.mark.parametrize("line", ["/v1/%6bv/a/b", "http://a/v1/kv/a/b", "http://a/v1/%6Bv/a/b"])
async def test_an_escaped_prefix_is_the_same_path(api: Running, line: str) -> None:
    """The key begins behind the third slash, however the path is written."""
    assert b" 200 " in await _raw(api, _head(f"PUT {line}", "Content-Length: 1"), b"1")
    assert await api.json("GET", "/v1/kv/?keys") == ["a/b"]


async def test_a_value_is_kept_as_it_was_sent(api: Running) -> None:
    """Values with a Content-Encoding are not decompressed."""
    headers = {"Content-Encoding": "gzip"}
    await api.json("PUT", "/v1/kv/k", data=b"no gzip", headers=headers)
    assert (await api.json("GET", "/v1/kv/k"))[0]["Value"] == "bm8gZ3ppcA=="


async def test_long_fields(api: Running) -> None:
    """Browsers send the cookies of all programs on a host; tokens can be long."""
    request = _head("GET /v1/status/leader", "Cookie: " + "x" * 20_000)
    assert b" 200 " in await _raw(api, request)


@pytest.mark.parametrize(
    ("target", "allowed"),
    [
        ("/v1/kv/a", "DELETE,GET,HEAD,OPTIONS,PUT"),
        ("/v1/catalog/register", "OPTIONS,PUT"),
        ("*", ""),
    ],
)
async def test_options(api: Running, target: str, allowed: str) -> None:
    """The methods of a path, with 200."""
    answer = await _raw(api, _head(f"OPTIONS {target}"))
    assert answer.startswith(b"HTTP/1.1 200 ")
    assert not allowed or f"Allow: {allowed}\r\n".encode() in answer


async def test_a_malformed_request_is_no_error_of_ours(
    api: Running, whole_log: pytest.LogCaptureFixture
) -> None:
    """Any client could fill the log."""
    assert b" 400 " in await _raw(api, b"GET ?x HTTP/1.1\r\nHost: a\r\n\r\n")
    chunked = _head("PUT /v1/kv/a", "Transfer-Encoding: chunked")
    assert b" 400 " in await _raw(api, chunked, b"zz\r\n\r\n")
    assert not [record for record in whole_log.records if record.levelname == "ERROR"]


async def test_the_path_of_all_keys_without_its_slash(api: Running) -> None:
    """A redirect, as from Consul."""
    answer = await _raw(api, _head("GET /v1/kv?keys"))
    assert answer.startswith(b"HTTP/1.1 301 ")
    assert b"Location: /v1/kv/?keys\r\n" in answer


@pytest.mark.parametrize("fast_path", [True, False])
async def test_web_pages_of_other_sites_are_refused(api: Running) -> None:
    """Requests with a rebound name or another origin are refused on all paths."""
    await api.json("PUT", "/v1/kv/k", data=b"secret")
    for path in ("/v1/kv/k", "/v1/kv/k?recurse", "/v1/health/service/web", "/v1/catalog/nodes"):
        for _ in range(2):  # the second time from what was kept
            rebound = await api.ask("GET", path, headers={"Host": "rebound.example"})
            assert (rebound[0], "secret" in rebound[1]) == (403, False), path
    foreign = {"Origin": "http://other.example", "Content-Type": "text/plain"}
    query = b'{"Name":"q","Service":{"Service":"x"}}'
    for method, path in (("PUT", "/v1/kv/k"), ("DELETE", "/v1/kv/k"), ("POST", "/v1/query")):
        assert (await api.ask(method, path, data=query, headers=foreign))[0] == 403, path
    assert await api.json("GET", "/v1/query") == []
    assert (await api.json("GET", "/v1/kv/k"))[0]["Value"] == "c2VjcmV0"
