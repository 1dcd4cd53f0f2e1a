"""`raftreg config write` changes all entries or none, and works at servers of 0.5."""

import asyncio
import json

import pytest

from tests.e2e.cluster import clean_environment, raftreg
from tests.released.versions import LATEST

COUNT = 500


def save(file, names, protocol):
    rows = [{"Kind": "service-defaults", "Name": f"s{n}", "Protocol": protocol} for n in names]
    file.write_text(json.dumps(rows))


async def start(cluster, file, *options):
    addresses = ",".join(each.url for each in cluster.servers)
    words = "config", "write", str(file), "--owner", "platform", "--prune", "--timeout", "1m"
    return await asyncio.create_subprocess_exec(
        *raftreg(*words, *options, "--http-addr", addresses),
        env=clean_environment(),
        stdout=asyncio.subprocess.PIPE,
    )


async def exit_code(process):
    await process.communicate()
    return process.returncode


async def protocols(api, server):
    found = (await api.get(server, "/v1/config/service-defaults")).json()
    return {each["Name"]: each["Protocol"] for each in found}


@pytest.mark.timeout(120)
@pytest.mark.parametrize("victim", ["leader", "command"])
async def test_a_write_is_atomic_when_a_process_dies(new_cluster, api, tmp_path, victim):
    cluster, file = new_cluster(), tmp_path / "mesh.json"
    cluster.start()
    leader = await api.settled(cluster)
    save(file, range(COUNT), "http")
    assert await exit_code(await start(cluster, file)) == 0
    before = await protocols(api, leader)
    save(file, range(10, COUNT + 10), "grpc")
    after = {f"s{n}": "grpc" for n in range(10, COUNT + 10)}

    log = await api.raft(leader)
    process = await start(cluster, file)
    while b". Plan " not in (line := await process.stdout.readline()):
        assert line
    while (await api.raft(leader))["last_log_index"] == log["last_log_index"]:
        pass  # the write follows the plan at once
    if victim == "leader":
        cluster.kill([leader])
        assert await exit_code(process) in (0, 7)
    else:
        process.kill()
        await exit_code(process)
    survivor = await api.leader(cluster, [each for each in cluster.servers if each.running])
    assert await protocols(api, survivor) in (
        [after] if process.returncode == 0 else [before, after]
    )
    assert await exit_code(await start(cluster, file)) == 0
    assert await protocols(api, survivor) == after


async def test_files_are_written_to_servers_of_the_former_version(new_cluster, api, tmp_path):
    cluster, file = new_cluster(servers=1), tmp_path / "mesh.json"
    cluster.servers[0].sources = LATEST.sources()
    cluster.start()
    server = await api.settled(cluster)
    for names in range(9), range(2):
        save(file, names, "http")
        assert await exit_code(await start(cluster, file, "--check", "--exit-code")) == 1
        assert await exit_code(await start(cluster, file)) == 0
    assert await protocols(api, server) == {"s0": "http", "s1": "http"}
    assert await exit_code(await start(cluster, file, "--check", "--exit-code")) == 0
