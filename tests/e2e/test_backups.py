"""Scheduled backups of three servers that share one directory."""

from contextlib import suppress
from pathlib import Path

from raftreg.core.snapshots import decoding
from raftreg.server.snapshots.archive import read_backup
from tests.e2e.api import Api
from tests.e2e.cluster import Member
from tests.e2e.conftest import NewCluster
from tests.support.waiting import eventually, until

HEALTH = "/v1/operator/autopilot/health"


def _files(directory: Path, server: Member) -> list[Path]:
    return sorted(directory.glob(f"{server.name}-*.snap"))


def _has_key(directory: Path, server: Member, key: str) -> bool:
    """Return whether the newest backup of a server has a key."""
    with suppress(IndexError, FileNotFoundError):  # none yet, or just removed
        return key in read_backup(_files(directory, server)[-1], decoding.restore).state.kv.rows
    return False


async def test_all_servers_save_and_one_that_lost_its_data_keeps_its_former_backups(
    new_cluster: NewCluster, api: Api, tmp_path: Path
) -> None:
    """Each server shows the backups of all."""
    cluster = new_cluster()
    for server in cluster.servers:
        server.variables = {
            "RAFTREG_BACKUP_DIR": str(tmp_path),
            "RAFTREG_BACKUP_INTERVAL_S": "1",
            "RAFTREG_BACKUP_KEEP": "1",
        }
    cluster.start()
    follower = cluster.others(await api.leader(cluster))[0]
    await until("a write", lambda: api.kv_put(follower, "a", b"1"))
    await eventually(lambda: all(_has_key(tmp_path, each, "a") for each in cluster.servers))

    async def all_are_shown() -> bool:
        found = [each.get("Backup") for each in (await api.get(follower, HEALTH)).json()["Servers"]]
        return all(each and each["AgeSeconds"] is not None for each in found)

    await until("the backups of all servers at a follower", all_are_shown)
    follower.kill()
    former = set(_files(tmp_path, follower))
    cluster.wipe(follower)
    cluster.start([follower])
    written = follower.log.read_text().count("backup_written")
    await eventually(lambda: follower.log.read_text().count("backup_written") >= written + 2)
    cluster.kill()
    assert former < set(_files(tmp_path, follower))
    for file in _files(tmp_path, follower):
        assert "a" in read_backup(file, decoding.restore).state.kv.rows
