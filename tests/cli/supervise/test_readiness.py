"""When a program counts as started."""

import asyncio
from unittest.mock import Mock

import pytest

from raftreg.errors import NoLeader
from raftreg_cli.supervise import readiness

pytestmark = pytest.mark.usefixtures("virtual_time")
UP, DOWN = {"web": "passing"}, {"web": "critical"}
SIDECAR_DOWN = UP | {"web-sidecar-proxy": "critical"}


@pytest.mark.parametrize(
    ("local", "catalog", "has_sidecar", "expected"),
    [
        (UP, UP, False, "soon"),
        (UP, {}, False, "soon"),  # the token does not see the host
        (UP, DOWN, False, "late"),
        (UP, UP, True, "late"),
        (UP, None, False, "late"),
        (DOWN, None, False, "never"),
        (SIDECAR_DOWN, None, True, "never"),  # no certificate without a leader
        (SIDECAR_DOWN, SIDECAR_DOWN, False, "late"),
        (SIDECAR_DOWN, SIDECAR_DOWN, True, "never"),
        (DOWN, DOWN, False, "never"),
    ],
)
async def test_ready_waits_for_the_program_and_a_while_for_others(
    monkeypatch, local, catalog, has_sidecar, expected
):
    async def ask(_method, path, params=None):
        statuses = catalog if params else local
        if statuses is None:
            raise NoLeader(path)
        rows = {
            id_: {"CheckID": id_, "ServiceID": id_, "Status": status, "Type": "ttl", "Node": "n"}
            for id_, status in statuses.items()
        }
        return Mock(json=lambda _: list(rows.values()) if params else rows)

    now, sent = "soon", []
    monkeypatch.setenv("NOTIFY_SOCKET", "unused")
    monkeypatch.setattr(readiness, "sd_notify", lambda _: sent.append(now))
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(
            readiness.notify_when_usable(ask, lambda: "web", has_sidecar=has_sidecar)
        )
        await asyncio.sleep(5)
        now = "late"
        await asyncio.sleep(20)
        task.cancel()
    assert (sent or ["never"]) == [expected]
