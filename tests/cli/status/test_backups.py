"""Backups in `raftreg status` and `raftreg doctor`, for a caller who may only read."""

import json

import pytest
from structlog.testing import capture_logs

from raftreg.config import AccessSettings
from raftreg.config.backup import BackupSettings
from raftreg.server.cluster.members import Backup, Member
from raftreg.server.snapshots import backups
from raftreg_cli.doctor import collect
from raftreg_cli.doctor.facts import Unknown
from raftreg_cli.status import command
from raftreg_cli.status.observation import Observation
from raftreg_cli.status.report import lines, shape
from tests.agent.registry import registry
from tests.cli.status.test_hosts import LEASE, NODE_N1, host, shell_at, until_codes
from tests.server.access_rig import token, turn_on
from tests.support.waiting import eventually

READER = """
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
agent "n1" { policy = "read" }
operator = "read"
"""


def cluster(*found: Backup | None) -> Observation:
    servers = (
        Member(id=str(at), name=f"s{at}", address=f"10.0.0.{at}:8300", leader=at == 1, backup=each)
        for at, each in enumerate(found, 1)
    )
    return Observation(asked="s1", is_server=True, servers=tuple(servers))


@pytest.mark.parametrize(
    ("seen", "line", "age_s"),
    [
        (cluster(None), None, None),
        (cluster(None, Backup()), "Backup    none yet", None),
        (cluster(Backup(age_s=900), Backup(age_s=0), Backup()), "Backup    0s old, on s2", 0),
    ],
)
def test_the_newest_backup_of_all_servers_is_shown(seen, line, age_s):
    page = list(lines(seen))
    assert page[0] == "All is well."
    assert next((each for each in page if each.startswith("Backup")), None) == line
    assert shape(seen)["backup_age_s"] == age_s


async def test_a_reader_at_an_agent_sees_the_failure_and_then_the_age(tmp_path, monkeypatch):
    async def no_names(_):
        return Unknown("")

    monkeypatch.setattr(collect, "_names", no_names)
    monkeypatch.setattr(command, "_disk_free", lambda _: None)
    monkeypatch.setattr(backups, "CHECK_S", 0.01)
    monkeypatch.setattr(backups, "RETRY_S", 0.05)
    directory = tmp_path / "backups"
    directory.touch()
    settings = {
        "acl": AccessSettings(enabled=True, enforce=False),
        "backup": BackupSettings(dir=str(directory)),
    }
    with capture_logs():
        async with registry(**settings, **LEASE) as found:
            await turn_on(found)
            reader, own = await token(found, READER, "reader"), await token(found, NODE_N1, "n1")
            async with host(found, own) as (app, _):
                shell, report = shell_at(app.http_address, reader), found.server.backups.report
                await until_codes(app)
                await eventually(lambda: report().problem)
                status, doctor = await shell.run("status"), await shell.run("doctor")
                assert (status.code, status.out.splitlines()[0]) == (0, "No problem, 1 warning.")
                assert "Hosts     2 of 2 alive" in status.out
                for ran in (status, doctor):
                    assert "Backups of s1 fail" in ran.out
                    assert "File exists." in ran.out
                    assert "Check that the server" in ran.out
                directory.unlink()
                await eventually(lambda: not report().problem and report().age_s is not None)
                assert " old, on s1\n" in (await shell.run("status")).out
                data = json.loads((await shell.run("status", "--json")).out)
                assert (data["ok"], data["warnings"]) == (True, [])
                assert data["backup_age_s"] == data["servers"][0]["backup"]["age_s"] is not None
                assert "Backups of" not in (await shell.run("doctor")).out
