"""Requests to issuers through a proxy, and what their errors show."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from structlog.testing import capture_logs
from yarl import URL

from raftreg.server.login.proxies import Proxies
from tests.server.login.conftest import issuer, log_in, set_up

BASIC = "Basic c3ZjOmh1bnRlcjI="  # svc:hunter2


@pytest.mark.parametrize(
    ("no_proxy", "direct", "proxied"),
    [
        ("", "localhost 127.3.2.1 [::1] [::ffff:127.0.0.1]", "a.test 10.96.0.1"),
        ("10.0.0.0/8", "10.96.0.1 10.0.0.1:6443", "11.0.0.1 a.test [fd00::1]"),
        ("10.1.2.3/16, fd00::/8", "10.1.0.1 [fd00::1]", "10.2.0.1 [fe00::1]"),
        ("10.0.0.1,fd00::1", "10.0.0.1:1 [fd00:0::1]", "110.0.0.1 [fd00::2]"),
        ("10.0.0.1:443,[fd00::1]:1", "10.0.0.1 [fd00::1]:1", "10.0.0.1:1 [fd00::1]"),
        ("A.test", "a.test b.A.test:1", "ba.test test"),
        (".a.test,*.b.test", "x.a.test x.b.test", "a.test b.test"),
        ("a.test:1,bücher.test", "x.a.test:1 xn--bcher-kva.test", "a.test"),
        (",,:443,10.0.0.0/99,[", "", "a.test 10.0.0.1"),
        ("x,*", "a.test 10.0.0.1", ""),
    ],
)
def test_which_hosts_are_called_directly(no_proxy, direct, proxied):
    proxies = Proxies({"HTTPS_PROXY": "proxy:3128", "no_proxy": no_proxy})
    hosts = f"{direct} {proxied}".split()
    assert [host for host in hosts if proxies.of(URL(f"https://{host}"))] == proxied.split()


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("svc:hunter2@proxy:3128", "http://proxy:3128"),
        ("HTTPS://svc:1/hunter2#@?@[fd00::1]:1/", "https://[fd00::1]:1"),
        ("socks5://svc:hunter2@proxy", None),
        ("svc:hunter2", None),
        ("svc:hunter2@", None),
    ],
)
def test_forms_of_a_proxy(text, url):
    proxies = Proxies({"HTTPS_PROXY": text, "https_proxy": "other"})
    assert proxies.of(URL("https://a.test")).url == (url and URL(url))
    assert proxies.of(URL("http://a.test")) is None


@pytest.fixture
async def proxy(platform, monkeypatch):
    """A proxy that serves keys itself and refuses tunnels. Yields the requests that it has got."""
    seen = []

    async def handle(request):
        seen.append((request.method, request.headers.get("Proxy-Authorization")))
        status = 200 if request.method == "GET" else 407
        return web.json_response(platform.pages["/keys"], status=status, reason="private")

    async with RawTestServer(handle) as server:
        monkeypatch.setenv("NO_PROXY", "other.invalid")
        for name in ("HTTP_PROXY", "HTTPS_PROXY"):
            monkeypatch.setenv(name, f"svc:hunter%32@127.0.0.1:{server.port}")
        yield seen


async def test_keys_come_through_the_proxy_except_from_loopback(proxy, platform, acl):
    await set_up(acl, JWKSURL="http://issuer.invalid/keys")
    assert (await log_in(acl))[0] == 200
    await acl.get("PUT auth-method/ci", issuer().method(JWKSURL=f"{platform.url}/keys"))
    assert (proxy, platform.requests) == ([("GET", BASIC)], 1)


async def test_only_the_log_and_a_dry_run_name_the_proxy(proxy, acl):
    config = {"Host": "issuer.invalid", "ServiceAccountJWT": "a.b.c"}
    await acl.get("PUT auth-method", {"Name": "ci", "Type": "kubernetes", "Config": config})
    with capture_logs() as logs:
        status, said = await log_in(acl, "a.b.c")
    assert (status, proxy) == (500, [("CONNECT", BASIC)])
    assert said == "the issuer of this auth method is not available; try again"
    assert "status 407 for CONNECT (through the proxy http://127.0.0.1:" in str(logs)
    assert "hunter" not in str(logs)
    assert "private" in str(logs)
    body = {"AuthMethod": "ci", "BearerToken": "a.b.c"}
    assert "private" in (await acl.ask("POST login/dry-run", body))[1]
