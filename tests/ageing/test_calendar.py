"""The calendar: nothing ends early, and everything ends on time, despite elections and restarts."""

import asyncio
import re
from contextlib import suppress
from fnmatch import fnmatchcase

import pytest
from cryptography import x509

from raftreg.config.backup import BackupSettings
from raftreg.core.expiry import lease
from raftreg.core.snapshots.encoding import snapshot
from raftreg.model import SERF_HEALTH, Status
from raftreg.schema.catalog import external_checks
from raftreg.server.access import problems, upkeep
from raftreg.server.expiry import time_records
from tests.ageing.changing_site import changing_site
from tests.ageing.deadlines import DEADLINES, NOT_VISITED, VISITED, write_raft_certificate
from tests.ageing.durations import long_durations, time_fields
from tests.ageing.site import DAY_S
from tests.support.waiting import NeverHeld, eventually, until

WEEK_S = 7 * DAY_S
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


def test_each_long_time_is_visited_or_has_a_reason():
    found = long_durations() | time_fields()
    patterns = [*VISITED, *" ".join(NOT_VISITED.values()).split()]
    matches = {it: {name for name in found if fnmatchcase(name, it)} for it in patterns}
    assert found.difference(*matches.values()) == set(), "add these to deadlines.py"
    assert [pattern for pattern, names in matches.items() if not names] == []


class Calendar:
    """Moves a site from visit to visit.

    Attributes:
        faults: What was wrong, by the name of the deadline.
    """

    def __init__(self, site, agent_scope):
        self.faults = {}
        self._site, self._agent_scope = site, agent_scope
        self._began_s = site.clock.monotonic()
        self._running = {}

    async def begin(self):
        """Start all deadlines."""
        await self.restart()
        for start in DEADLINES:
            self._running[start] = await start(self._site)
        await asyncio.sleep(5)  # until the leases of the vanished hosts have ended

    async def restart(self, *servers):
        """Restart some servers, and an agent."""
        await self._agent_scope.aclose()
        await eventually(self._is_time_recorded)
        await self._site.restart(*servers)
        agent = await self._agent_scope.enter_async_context(self._site.running_agent("a2"))
        self._site.restarted_agent = agent

    def _is_time_recorded(self):
        state, now_ms = self._site.state, self._site.servers[0].replica.cluster_time_ms()
        is_recent = now_ms - state.time_ms < time_records.LONG_PERIOD_MS
        return is_recent or not time_records._has_long_deadline(state, now_ms)

    async def visit(self, at_s):
        """Go to a time after the start, and check all deadlines and the site."""
        clock = self._site.clock
        await clock.skip(self._began_s + at_s - clock.monotonic())
        await asyncio.sleep(2.5)
        for start, has_ended in list(self._running.items()):
            is_due = DEADLINES[start] < at_s
            with suppress(NeverHeld):
                await eventually(has_ended, 20 if is_due else 0)
            if await has_ended() != is_due:
                fault = "has not ended" if is_due else "has ended"
                self.faults.setdefault(start.__name__, f"{fault} after {at_s / DAY_S:.2f} days")
            if is_due:
                del self._running[start]
        await until(f"a working site after {at_s / DAY_S:.2f} days", self._works, poll_s=0.5)

    async def _works(self):
        site, catalog = self._site, self._site.state.catalog
        for node in ("s1", "s2", "s3", "a1", "a2"):
            assert catalog.check(node, SERF_HEALTH).status is Status.PASSING, node
        leaf = await site("GET agent/connect/ca/leaf/web", at=site.agent.http_address)
        places = {path: path.read_bytes() for path in site.directory.rglob("*.pem")}
        places |= {"leaf": leaf["CertPEM"].encode(), "state": b"".join(snapshot(site.state))}
        roots = site.state.connect.roots  # cross-signed and replaced ones matter only in a leaf
        for pem in [it.cross_signed for it in roots] + [it.certificate for it in roots[1:]]:
            places["state"] = places["state"].replace(pem.encode(), b"")
        for place, data in places.items():
            for each in map(x509.load_pem_x509_certificate, _CERTIFICATE.findall(data)):
                assert each.not_valid_after_utc.timestamp() > site.clock.wall(), (place, each)
        return True


@pytest.mark.system
async def test_the_calendar(tmp_path, virtual_time, monkeypatch):
    # Each step of the clocks starts the waits of a new leader again, so these must be short.
    monkeypatch.setattr(lease, "GRACE_S", 0.5)
    monkeypatch.setattr("raftreg_agent.registration.host.REAP_EVERY_S", 1.0)
    monkeypatch.setattr(upkeep, "REPORTS_MS", 0)
    monkeypatch.setattr(external_checks, "HOST_INTERVAL_S", 1.0)
    monkeypatch.setattr(problems, "ABSENT_HOSTS_MIN", 2)

    def settings(node):
        if node == "s3":
            return write_raft_certificate(tmp_path, virtual_time, 365)
        return {"backup": BackupSettings(dir=str(tmp_path / "backups"))} if node == "s2" else {}

    async with changing_site(tmp_path, virtual_time, monkeypatch, settings) as site:
        calendar, began_s = Calendar(site, await site.scope()), virtual_time.wall()

        async def around(due_s, *, restart_all):
            margin_s = min(due_s / 20, WEEK_S)
            await calendar.visit(due_s - margin_s)
            await calendar.restart(*site.servers if restart_all else [await site.leader()])
            await calendar.visit(due_s + margin_s)

        await calendar.begin()
        for number, due_s in enumerate(sorted(set(DEADLINES.values()))):
            await around(due_s, restart_all=number % 2)
        assert not calendar.faults, str(calendar.faults)
        await around(site.state.connect.active.not_after - began_s, restart_all=True)
