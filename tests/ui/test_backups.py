"""Backups on the page of the servers."""

import pytest

from raftreg.server.snapshots.backups import BackupReport
from tests.server.conftest import Running
from tests.ui.browser import Browser


async def test_the_age_of_the_newest_backup_and_a_failure(
    api: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failure is a warning with its cause."""
    reports = [BackupReport(age_s=3 * 3600.0)]
    monkeypatch.setattr(api.server.cluster.disks, "_backup", lambda: reports[-1])
    await browser.open(f"{api.url}/ui/#/cluster")
    await browser.shows("3 h old", "tbody")
    reports.append(BackupReport(problem="the disk is full. Make room."))
    await api.json("GET", "/v1/problems")  # the page would wait for the leader's next pass
    await browser.open(f"{api.url}/ui/#/cluster")
    await browser.shows("1 warning", "h1")
    await browser.shows("Backups of s1 fail: the disk is full.", ".problems")
    await browser.shows("failing, none yet", "tbody")
