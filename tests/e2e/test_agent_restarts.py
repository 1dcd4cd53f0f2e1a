"""An agent starts again: on a disk that it can't write, and on the files of the last release."""

import contextlib
import os
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Member
from tests.e2e.conftest import NewCluster
from tests.released.versions import V0_2
from tests.support.tools import find, unable
from tests.support.waiting import until

Disk = tuple[Path, Callable[[str], None]]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    """A file system of 1 MiB in other namespaces, and a function that mounts it with options."""
    script = 'while read options; do mount -t tmpfs -o "$options" tmpfs "$0" && echo done; done'
    (place := tmp_path / "disk").mkdir()
    command = [find("unshare"), "--map-root-user", "--mount", "sh", "-c", script, str(place)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0
    ) as keeper:

        def mount(options: str) -> None:
            assert keeper.stdin is not None
            assert keeper.stdout is not None
            with contextlib.suppress(BrokenPipeError):
                keeper.stdin.write(f"{options}\n".encode())
            if (line := keeper.stdout.readline()) != b"done\n":
                unable(f"namespaces are not permitted ({line!r})")

        mount("size=1m")
        yield Path(f"/proc/{keeper.pid}/root{place}"), mount


async def _problems(api: Api, agent: Member) -> str:
    return (await api.get(agent, "/v1/agent/problems")).text


async def test_an_agent_starts_on_a_full_disk_and_on_a_read_only_one(
    api: Api, new_cluster: NewCluster, disk: Disk
) -> None:
    """It serves DNS and its services, names the problem, and writes again when it can."""
    cluster, (place, mount) = new_cluster(servers=1, agents=1), disk
    (agent,) = cluster.agents
    agent.directory.mkdir(parents=True)
    agent.data_dir.symlink_to(place)
    await api.settled(cluster)
    await api.register(agent, "web")

    def fill() -> None:
        with pytest.raises(OSError, match="No space"):
            (place / "filler").write_bytes(bytes(2 << 20))

    for reason, spoil, mend in (
        ("No space", fill, (place / "filler").unlink),
        ("Read-only", partial(mount, "remount,ro"), partial(mount, "remount,rw")),
    ):
        assert await agent.stop() == 0
        spoil()
        await api.settled(cluster)
        await until("DNS has the service", lambda: api.addresses(agent, "web"))
        assert reason in await _problems(api, agent)
        mend()
        await api.register(agent, reason.replace(" ", "-"))
        assert "data_dir_not_writable" not in await _problems(api, agent)


async def test_stored_statuses_of_version_0_2_count_from_its_last_write(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """The agent was away for half an hour."""
    cluster = new_cluster(servers=1, agents=1)
    (agent,) = cluster.agents
    for member in cluster.members:
        member.sources = V0_2.sources()
    await api.settled(cluster)
    for ttl in ("10m", "1h"):
        await api.put(agent, "/v1/agent/check/register", {"Name": ttl, "TTL": ttl})
        await api.put(agent, f"/v1/agent/check/pass/{ttl}")
    for member in (agent, *cluster.servers):
        await member.stop()
        member.sources = None
    for path in agent.data_dir.iterdir():
        os.utime(path, (0, path.stat().st_mtime - 1800))
    await api.settled(cluster)
    checks = (await api.get(agent, "/v1/agent/checks")).json()
    assert (checks["10m"]["Status"], checks["1h"]["Status"]) == ("critical", "passing")
