"""A store at its quota, and a full disk, with real processes."""

import asyncio
import contextlib
import resource
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Member, clean_environment, raftreg
from tests.e2e.conftest import NewCluster
from tests.support.tools import find, unable
from tests.support.waiting import eventually, until

MIB = 1 << 20
VALUE_BYTES = MIB // 2
OPERATOR = "6f1b6a0e-0a1e-4d5a-8c1a-444444444444"
ENFORCED = f'[acl]\nenabled = true\nenforce = true\n[acl.tokens]\ninitial_management = "{OPERATOR}"'


async def _put(api: Api, member: Member, key: str, number: int = 0, token: str = "") -> int:
    """Write a value of the largest size, and return the status."""
    value, headers = b"%8d" % number + bytes(VALUE_BYTES - 8), {"X-Consul-Token": token}
    path = f"/v1/kv/{key}"
    return (await api.request("PUT", member, path, data=value, headers=headers, limit_s=200)).status


async def _run(member: Member, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command of `raftreg` as the operator."""
    environment = {"RAFTREG_HTTP_ADDR": member.url, "RAFTREG_HTTP_TOKEN": OPERATOR}
    return await asyncio.to_thread(
        subprocess.run,
        raftreg(*arguments),
        env=clean_environment() | environment,
        capture_output=True,
        text=True,
        check=False,
    )


async def test_a_token_does_not_end_a_server_by_writing(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """Neither by new keys nor by overwrites, with memory for a few times the quota."""
    cluster = new_cluster(servers=1)
    (server,) = cluster.servers
    (tmp_path / "server.toml").write_text(f"quota_bytes = {64 * MIB}\n{ENFORCED}\n")
    server.flags = ["--config", str(tmp_path / "server.toml")]
    cluster.start()
    resource.prlimit(server.pid, resource.RLIMIT_DATA, (700_000_000, 700_000_000))
    operator = {"X-Consul-Token": OPERATOR}

    async def create(kind: str, body: object) -> dict[str, str]:
        answer = await api.request("PUT", server, f"/v1/acl/{kind}", body=body, headers=operator)
        return dict(answer.json())

    rules = {"Name": "app", "Rules": 'key_prefix "app/" { policy = "write" }'}
    await until("access control is on", lambda: create("policy", rules))
    token = (await create("token", {"Policies": [{"Name": "app"}]}))["SecretID"]
    statuses = [await _put(api, server, f"app/{n}", token=token) for n in range(520)]
    assert statuses == [200] * 127 + [507] * 393
    assert {await _put(api, server, "app/0", n, token) for n in range(1_400)} == {200}

    status = await _run(server, "status")
    assert (status.returncode, "raise quota_bytes" in status.stdout) == (1, True)
    headers = {"X-Consul-Token": token}
    assert (await api.request("DELETE", server, "/v1/kv/app/?recurse", headers=headers)).json()
    assert await _put(api, server, "app/new", token=token) == 200


async def test_the_default_quota_fits_the_memory(api: Api, new_cluster: NewCluster) -> None:
    cluster = new_cluster(servers=1)
    (server,) = cluster.servers
    cluster.start()
    resource.prlimit(server.pid, resource.RLIMIT_AS, (700_000_000, 700_000_000))

    async def knows_its_limit() -> bool:
        health = (await api.get(server, "/v1/operator/autopilot/health")).json()
        return bool(health["Servers"][0].get("QuotaByMemory"))

    await until("a lower quota", knows_its_limit)
    assert {await _put(api, server, f"k/{n}") for n in range(220)} == {200, 507}
    assert "more memory" in (await _run(server, "status")).stdout
    assert (await api.request("PUT", server, "/v1/session/create")).status == 200


async def test_health_changes_of_a_host_whose_registration_is_refused(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """The agent passes the refusal of a key on, and the command line prints it."""
    cluster = new_cluster(servers=1, agents=1)
    (server,), (agent,) = cluster.servers, cluster.agents
    await api.settled(cluster)
    await api.register(agent, "web")
    await server.stop()
    (tmp_path / "server.toml").write_text("quota_bytes = 1\n")
    server.flags = ["--config", str(tmp_path / "server.toml")]
    await api.settled(cluster)

    refused = await _run(agent, "kv", "put", "k", "v")
    assert (refused.returncode, "the store is full" in refused.stderr) == (5, True)
    body = {"Name": "db", "Check": {"TTL": "1h"}}
    answer = await api.request("PUT", agent, "/v1/agent/service/register", body=body)
    assert "the store is full" in answer.text
    (check,) = await api.statuses(server, "web")
    await api.put(agent, f"/v1/agent/check/fail/{check}?note=a+longer+output+than+before")

    async def is_critical() -> bool:
        return await api.statuses(server, "web") == {check: "critical"}

    await until("the server knows the failure", is_critical)
    assert await api.statuses(server, "db") == {}


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 40 MiB, in the namespaces of a process that only keeps it."""
    script = 'mount -t tmpfs -o size=40m tmpfs "$0" && echo mounted && exec cat'
    command = [find("unshare"), "--map-root-user", "--mount", "sh", "-c", script, str(tmp_path)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as keeper:
        assert keeper.stdout is not None
        if (line := keeper.stdout.readline().strip()) != "mounted":
            unable(f"namespaces are not permitted ({line})")
        yield Path(f"/proc/{keeper.pid}/root{tmp_path}")


async def test_a_small_disk_and_a_full_one(
    api: Api, new_cluster: NewCluster, small_disk: Path
) -> None:
    """Writes do not fill it. After another program has, deleting frees space."""
    cluster = new_cluster(servers=1)
    (server,) = cluster.servers
    server.flags = ["--data-dir", str(small_disk / "data")]
    await api.settled(cluster)
    statuses = [await _put(api, server, f"k/{number}") for number in range(100)]
    assert statuses == [200] * 19 + [507] * 81
    overwrites = await asyncio.gather(*(_put(api, server, f"k/{n % 19}", n) for n in range(200)))
    assert set(overwrites) == {200}
    assert "make room on the servers' disks" in (await _run(server, "status")).stdout

    await server.stop()
    (small_disk / "other").write_bytes(bytes(shutil.disk_usage(small_disk).free - 200_000))
    await api.settled(cluster)
    with contextlib.suppress(OSError):
        assert await _put(api, server, "k/0") != 200
    await server.stop()  # it may still be stopping by itself
    await api.settled(cluster)
    assert len(await api.kv_tree(server, "k/")) == 19
    assert (await api.request("DELETE", server, "/v1/kv/k/?recurse")).json()
    # The space returns with the snapshot that follows. An earlier write would stop the server.
    await eventually(lambda: shutil.disk_usage(small_disk).free > 10 * MIB)
    assert {await _put(api, server, "again", number) for number in range(100)} == {200}
    assert server.running
