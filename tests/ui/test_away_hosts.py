"""Missing and drained hosts in a real browser."""

from raftreg.core.access.host_tokens import host_admit
from raftreg.core.access.invitations import Invitation, InvitationCreate
from raftreg.core.access.records import hash_secret
from raftreg.core.history.origin import Actor
from tests.mesh.report_stand import OK
from tests.sim.whole.drained import drain_of
from tests.ui.test_services import MARKUP, register, report


async def test_hosts_outside_the_catalog_are_counted(api, browser):
    await register(api, "api", "n1", "passing")
    row = Invitation(secret_hash=hash_secret("i"))
    joining = [host_admit(row, name, name, 0) for name in ("gone", "patched")]
    for command in (InvitationCreate(invitation=row), *joining, drain_of("patched", MARKUP)):
        await api.server.context.writes.propose(command, Actor())
    await browser.open(f"{api.url}/ui/")
    await browser.shows("1 missing, 1 in maintenance", ".verdict")
    await browser.click("a[href='#/nodes']")
    await browser.shows("1 node missing", "h1")
    await browser.until(lambda text: "in maintenance" in text and MARKUP in text, "tbody")
    assert await browser.js("document.querySelector('main img')") is None
    await browser.go("nodes/patched")
    await browser.shows("in maintenance, stopped", ".verdict")
    await browser.press("Maintenance")
    await browser.press("End maintenance of host patched")
    await browser.shows("Saved", ".outcome")


async def test_a_drained_host_without_its_agent_is_no_failure(api, browser):
    """No agent writes the maintenance check. A failure on another host still counts."""
    for service, node in (("api", "n1"), ("web", "n1"), ("web", "n2")):
        await register(api, service, node, "passing")
    await register(api, "db", "n2", "critical")
    silent = {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "critical"}
    body = {"Node": "n1", "SkipNodeUpdate": True, "Check": silent}
    await api.json("PUT", "/v1/catalog/register", json=body)
    await api.server.context.writes.propose(drain_of("n1"), Actor())
    await browser.open(f"{api.url}/ui/")
    await browser.shows("1 service critical, 1 in maintenance", "h1")
    await browser.go("services/web")
    await browser.shows("1 of 2 instances healthy, 1 in maintenance", ".verdict")
    await browser.go("nodes/n1")
    await browser.shows("maintenance", ".checks .state")
    await report(api, "api", {"web": [OK]})
    await browser.go("map")
    await browser.shows("1 up, 1 maintenance", "main")
