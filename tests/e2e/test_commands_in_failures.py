"""Commands while servers are dead: what operators read, and the exit codes for scripts."""

import asyncio

from tests.cli.conftest import Ran
from tests.e2e.api import Api
from tests.e2e.cluster import HTTP_PORT, Cluster, Member, clean_environment, raftreg
from tests.support.waiting import until

_AUTOPILOT = "/v1/operator/autopilot/configuration"


async def _run(member: Member, command: str) -> Ran:
    """Run a command against a member."""
    process = await asyncio.create_subprocess_exec(
        *raftreg(*command.split(), "--http-addr", f"{member.address}:{HTTP_PORT}"),
        env=clean_environment(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    out, err = await process.communicate()
    assert process.returncode is not None
    return Ran(process.returncode, out.decode(), err.decode())


async def test_a_dead_server_is_shown_at_every_member(cluster: Cluster, api: Api) -> None:
    """Autopilot answers with status 429 and data, which an agent must hand on at once."""
    leader = await api.settled(cluster)
    dead, alive = cluster.others(leader)
    await api.put(leader, _AUTOPILOT, {"LastContactThreshold": "1m"})  # a stall is no failure
    cluster.kill([dead])

    async def noticed() -> bool:
        return (await api.get(leader, "/v1/operator/autopilot/health")).status == 429

    await until("the leader to notice", noticed)
    for member in (alive, cluster.agents[0]):
        health, peers = await asyncio.gather(
            _run(member, "operator autopilot health"), _run(member, "operator raft peers")
        )
        assert (health.code, health.err) == (1, "")
        shown = {line.split()[0]: line.split()[2] for line in health.out.splitlines()[1:]}
        assert shown == {
            server.name: "failed" if server is dead else "healthy" for server in cluster.servers
        }
        silent = [line.split()[0] for line in peers.out.splitlines() if "(silent for " in line]
        assert (peers.code, silent) == (0, [dead.name])

    removed = await _run(leader, f"operator raft remove {dead.name}")
    assert (removed.code, "do not use its data directory again" in removed.out) == (0, True)
    cluster.wipe(dead)
    await api.settled(cluster)  # without its data it joins as a new server
    await api.put(alive, _AUTOPILOT, {})


async def test_without_a_majority_commands_say_that_nothing_happened(
    cluster: Cluster, api: Api
) -> None:
    """Exit code 6: a script may repeat the command. The text names the missing servers."""
    await api.settled(cluster)
    left, *dead = cluster.servers
    cluster.kill(dead)

    async def alone() -> bool:
        return await api.leader_at(left) == ""

    await until("the server that is left to know it", alone)
    registered, written, *others = await asyncio.gather(
        _run(cluster.agents[1], "services register --name late"),
        _run(left, "kv put majority 1"),
        _run(left, "kv get majority"),
        _run(left, "session create"),
        _run(cluster.agents[0], "kv put majority 1"),
    )
    for ran in (written, *others):
        assert (ran.code, ran.out) == (6, ""), ran
        assert ran.err.startswith("Error: No cluster leader"), ran
        assert "taken effect" not in ran.err, ran
    assert (registered.code, registered.out) == (0, "Registered late.\n")
    assert "other hosts find this later" in registered.err
    assert f"missing: {dead[0].name}, {dead[1].name}" in written.err
    await api.settled(cluster)

    async def found() -> set[str]:
        return await api.passing(left, "late")

    await until("the service to be registered", found)
    await api.put(cluster.agents[1], "/v1/agent/service/deregister/late")
