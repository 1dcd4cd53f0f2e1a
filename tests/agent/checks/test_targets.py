"""Targets of checks: an empty host, and credentials in a URL."""

from base64 import b64encode

import aiohttp
import pytest
from aiohttp import web

from raftreg.config.url_secrets import shown_url
from raftreg.model import Check, Status
from raftreg.schema.catalog.checks import CheckKind, check_definition, with_host
from raftreg.schema.catalog.external_checks import external_definition
from raftreg_agent.checks.http import HttpRunner
from tests.agent.checks.test_runners import check, http_server
from tests.agent.registry import registry
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("kind", "given", "probed"),
    [
        ("TCP", ":80", "[fd00::1]:80"),
        ("UDP", ":80", "[fd00::1]:80"),
        ("H2PING", ":80", "[fd00::1]:80"),
        ("GRPC", ":80/web", "[fd00::1]:80/web"),
        ("HTTP", "http://:80", "http://[fd00::1]:80"),
        ("HTTP", "HTTPS://u:1@:80/a?b", "HTTPS://u:1@[fd00::1]:80/a?b"),
        ("HTTP", "http://:1@web/:80", "http://:1@web/:80"),
        ("TCP", "::1", "::1"),
        ("TCP", "web:80", "web:80"),
    ],
)
def test_an_empty_host_is_the_host_of_the_check(kind: str, given: str, probed: str) -> None:
    """For a check that servers run, that is its node and not the server."""
    row = Check(node="n", check_id="c", name="c", definition={kind: given})
    found = external_definition(row, "fd00::1")
    assert found == check_definition({"Name": "c", kind: probed, "Interval": "30s"})
    assert with_host(found, "other") is found


async def test_checks_without_a_host_pass_and_show_no_credentials(
    session: aiohttp.ClientSession,
) -> None:
    async def handle(request: web.Request) -> web.Response:
        known = request.headers["Authorization"] == f"Basic {b64encode(b'me:sesame').decode()}"
        return web.Response(status=200 if known and request.query["key"] == "sesame" else 403)

    async with http_server(handle) as address, registry() as found:
        port = address.rpartition(":")[2]
        targets = ({"TCP": f":{port}"}, {"HTTP": f"http://me:sesame@:{port}/?key=sesame"})
        body = {"Name": "web", "Checks": [each | {"Interval": "1s"} for each in targets]}
        async with session.put(f"http://{found.address}/v1/agent/service/register", json=body):
            rows = found.machine.state.catalog.checks_of_instance
        await eventually(lambda: [row.status for row in rows("s1", "web")] == [Status.PASSING] * 2)
        async with session.get(f"http://{found.address}/v1/health/service/web") as response:
            text = await response.text()
        assert ("sesame" in text, f"@127.0.0.1:{port}/" in text) == (False, True)


@pytest.mark.parametrize(
    "url",
    [
        "http://me:sesame@127.0.0.1:1/",
        "http://sesame@127.0.0.1:1/",
        "http://me:a@sesame@127.0.0.1:1/",
        "http://me:sesame/x?y#z@127.0.0.1:1/",
        "http://me:sesame\u2100@127.0.0.1:1/",
        "http://127.0.0.1:1/?a=1&access_token=sesame",
        "me:sesame@127.0.0.1:1/",
        "ftp://me:sesame@127.0.0.1:1/",
    ],
)
async def test_no_failure_shows_credentials(url: str) -> None:
    result = await HttpRunner().run(check(CheckKind.HTTP, url=url))
    assert (result.status, "127.0.0.1:1" in result.output) == (Status.CRITICAL, True)
    assert "sesame" not in result.output


@pytest.mark.parametrize("url", ["http://web/@me?to=a@b", "http://web:80/@me", "http://[::1]/@me"])
def test_a_url_without_credentials_is_shown_whole(url: str) -> None:
    assert shown_url(url) == url
