"""Missing and drained hosts in a real browser."""

from raftreg.core.access.host_tokens import host_admit
from raftreg.core.access.invitations import Invitation, InvitationCreate
from raftreg.core.access.records import hash_secret
from raftreg.core.history.origin import Actor
from tests.sim.whole.drained import drain_of
from tests.ui.test_services import MARKUP, register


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
