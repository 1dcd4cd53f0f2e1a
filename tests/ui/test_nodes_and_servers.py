"""The views for operators in a real browser: nodes, and the servers of the cluster."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from raftreg.raft.api import Role
from raftreg.server.cluster.disks import DiskReport
from tests.server.conftest import Running
from tests.ui.browser import Browser
from tests.ui.test_services import register


async def test_what_runs_on_a_host(api: Running, browser: Browser) -> None:
    """Two clicks from the first screen."""
    await register(api, "api", "n1", "critical")
    await register(api, "web", "n1", "passing")
    await register(api, "web", "n2", "passing")
    await browser.open(f"{api.url}/ui/")
    await browser.shows("Nodes", "header nav")
    await browser.click("a[href='#/nodes']")
    await browser.shows("1 node with failing checks", "h1")
    await browser.click("tbody a")
    rows = await browser.shows("no database", "table.checks")
    assert rows.index("api") < rows.index("web")


async def test_a_host_without_contact(api: Running, browser: Browser) -> None:
    """It counts as down, and the page names the command that removes it."""
    silent = {"Name": "Serf Health Status", "CheckID": "serfHealth", "Status": "critical"}
    heard = datetime.now(UTC) - timedelta(hours=3, minutes=20)
    silent["Output"] = f"Agent not live or unreachable; last contact {heard:%FT%TZ}"
    await api.register("n1; ls", "api", Checks=[silent])
    await browser.open(f"{api.url}/ui/#/nodes")
    await browser.shows("1 node down", "h1")
    assert "last contact 3 h ago" in await browser.text("tbody")
    await browser.click("tbody a")
    text = await browser.shows("raftreg forget 'n1; ls'", "main")
    assert "last contact 3 h ago" in text
    assert "Serf" not in text
    assert await browser.text(".checks .state") == "critical"


async def test_a_disk_is_nearly_full(
    api: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The list names the server, and its cell is marked."""
    own = DiskReport(server="6a3f", free_bytes=2 * 10**9, total_bytes=50 * 10**9, fsync_ms=5.0)

    async def known(**_: object) -> dict[str, DiskReport]:
        return {"6a3f": own}

    monkeypatch.setattr(api.server.cluster.disks, "known", known)
    monkeypatch.setattr(api.server.cluster.disks, "at_leader", lambda: {"6a3f": own})
    await browser.open(f"{api.url}/ui/#/cluster")
    await browser.shows("server s1", ".problems")
    await browser.shows("2 GB", "td.critical")
    text = await browser.text("tbody")
    assert "2 GB of 50 GB" in text
    assert "≤ 5 ms" in text


async def test_may_a_server_stop(api: Running, browser: Browser) -> None:
    """The first line says whether the registry is healthy, the second what it can bear."""
    await browser.open(f"{api.url}/ui/#/cluster")
    await browser.shows("The registry is healthy", "h1")
    text = await browser.text("main")
    assert "no fault tolerance" in text
    assert "0 entries" in text


@pytest.mark.parametrize("age_s", [None, 7200.0])
async def test_a_registry_without_a_leader(
    api: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch, age_s: float | None
) -> None:
    """Stale data appear while other reads wait for an election, with their true time or none."""
    await register(api, "api", "n1", "passing")
    alone = replace(
        api.replica.status(), role=Role.FOLLOWER, leader_id=None, leader_contact_age_s=age_s
    )
    never = asyncio.Event()
    monkeypatch.setattr(api.replica, "status", lambda: alone)
    for name in ("read_index", "ask_leader"):
        monkeypatch.setattr(api.replica, name, lambda *_, **__: never.wait())
    before = datetime.now(UTC)
    await browser.open(f"{api.url}/ui/")
    await browser.shows("api", "tbody")
    assert "The servers have no leader" in await browser.text("[role=alert]")
    await browser.click("tbody a")
    await browser.shows("1 check passes", ".checks")
    await browser.go("nodes")
    await browser.shows("Last known: All nodes are healthy", "h1")
    await browser.click("a[href='#/cluster']")
    assert await browser.shows("has stopped", "h1") == "The registry has stopped"
    assert "healthy" not in await browser.text("tbody")
    shown = await browser.js("document.querySelector('[role=alert] time')?.dateTime ?? ''")
    if age_s is None:
        assert "data of unknown age" in await browser.text("[role=alert]")
    else:
        assert datetime.fromisoformat(shown) + timedelta(seconds=age_s) >= before
        assert datetime.fromisoformat(shown) < before
    await browser.send("url", url="about:blank")
