"""The page as teams reach it: on a cluster from `raftreg init`, and behind a path prefix."""

import asyncio
import signal
from pathlib import Path

from tests.cli.relay import Relay
from tests.e2e.cluster import HTTP_PORT, Member
from tests.e2e.conftest import NewCluster, addresses, new_cluster
from tests.e2e.test_joining import run, set_up, voters
from tests.server.conftest import Running
from tests.support.ports import free_port
from tests.support.tools import find
from tests.support.waiting import until
from tests.ui.browser import ENTER, TAB, Browser
from tests.ui.test_keys import value_of
from tests.ui.test_services import register

__all__ = ["addresses", "new_cluster"]


async def test_a_cluster_from_init_through_a_tunnel(
    new_cluster: NewCluster, browser: Browser
) -> None:
    """With TLS and access control. A write without a quorum commits later."""
    first, second = new_cluster(servers=2).servers
    await set_up(first, "init")
    await set_up(second, "join", await run(first, "invite", "--server"))
    await until("two voters", lambda: voters(first, 2))
    await run(first, "kv", "put", "limit", "1")
    async with Relay(first.address, HTTP_PORT) as tunnel:
        await browser.open(f"http://{tunnel.address}/ui/#/nodes")
        await browser.shows(second.name, "tbody")
        await run(second, "maint", "--enable", "--yes")
        await browser.shows("in maintenance", "tbody")
        assert "down" not in await browser.text("main")
        await browser.go("keys/limit")
        await browser.shows("not visible without a token", "main")
        await browser.focus("Sign in…")
        await browser.type(ENTER + (await run(first, "token")).strip() + ENTER)
        await browser.shows("Signed in as", ".account")
        await browser.shows("1 byte", ".editor")
        await browser.click("textarea")
        await browser.type("0")
        second.send(signal.SIGSTOP)
        await browser.type(TAB + ENTER)
        await browser.shows("May not have been saved", ".outcome")
        second.send(signal.SIGCONT)
        await browser.shows("Saved", ".outcome")
        assert "Somebody" not in await browser.text(".editor")
        assert (await run(first, "kv", "get", "limit")).strip() == "10"
        await browser.focus("Sign out")
        tunnel.cut()
        await browser.type(ENTER)
        assert await browser.text(".editor") == ""


async def test_behind_a_path_prefix(api: Running, browser: Browser, tmp_path: Path) -> None:
    """Files, events and writes pass nginx, which has no other settings than its defaults."""
    port = free_port()
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {kind}; " for kind in kinds)
    (tmp_path / "nginx.conf").write_text(
        "daemon off; master_process off; pid pid; error_log stderr; events {}"
        f"http {{ access_log off; {paths} server {{ listen 127.0.0.1:{port};"
        f"location / {{ return 404; }} location /tools/registry/ {{ proxy_pass {api.url}/; }} }} }}"
    )
    nginx = Member("nginx", "proxy", "127.0.0.1", tmp_path)
    nginx.start([find("nginx"), "-e", "stderr", "-p", str(tmp_path), "-c", "nginx.conf"])
    try:
        await until("nginx listens", lambda: _listens(port))
        await register(api, "api", "n1", "passing")
        await browser.open(f"http://127.0.0.1:{port}/tools/registry/")
        await browser.shows("All services are healthy", "h1")
        await register(api, "api", "n1", "critical")
        await browser.shows("1 service critical", "h1")
        await browser.go("keys/app%2Fa%20b%3F")
        await browser.click("textarea")
        await browser.type("1")
        await browser.press("Save")
        await browser.shows("1 byte", ".editor")
        assert await value_of(api, "app/a%20b%3F") == "1"
    finally:
        nginx.kill()


async def _listens(port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return False
    writer.close()
    return True
