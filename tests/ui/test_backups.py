"""Backups on the page of the servers."""

from __future__ import annotations

import pytest

from raftreg.server.snapshots.backups import BackupReport
from tests.server.conftest import Running
from tests.ui.browser import Browser


async def test_the_age_of_the_newest_backup_and_a_failure(
    api: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failure is the first line, and its cause the second."""
    reports = [BackupReport(age_s=3 * 3600.0)]
    monkeypatch.setattr(api.server._disks, "_backup", lambda: reports[-1])
    await browser.open(f"{api.url}/ui/#/cluster")
    await browser.shows("3 h old", "tbody")
    reports.append(BackupReport(problem="the disk is full. Make room."))
    await browser.shows("Backups of s1 fail", "h1")
    await browser.shows("the disk is full. Make room.", "main")
    await browser.shows("failing, none yet", "tbody")
