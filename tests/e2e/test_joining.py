"""`raftreg init`, `invite`, `join` and `leave` with `--dir`: without root and systemd."""

import asyncio
import json
import re
import shlex
import signal
import subprocess
import tomllib

import pytest

from raftreg.schema.access.joining import parse_word
from tests.e2e.cluster import Member, clean_environment, raftreg
from tests.support.waiting import until


async def run(host, *arguments, stdin="", code=0):
    """Run a command on a host, and return its output: on failure the error."""
    done = await asyncio.to_thread(
        subprocess.run,
        raftreg(*arguments),
        input=stdin,
        capture_output=True,
        text=True,
        env=clean_environment() | {"RAFTREG_DIR": str(host.directory)},
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stderr if code else done.stdout


def own(host):
    return "--node", host.name, "--bind", host.address, "--set", f"client={host.address}"


async def set_up(host: Member, *command):
    """Run `init` or `join`, start the process as it says, and wait until it has its lease."""
    summary = json.loads(await run(host, *command, *own(host), "--json"))
    host.start(raftreg(*shlex.split(summary["run"])[1:]))
    await until(f"{host.name} works", lambda: well(host))
    return summary


async def start_as_container(agent, file):
    """Start an agent that joins by a file, and wait until it has its lease."""
    flags = ("--node", agent.name, "--bind", agent.address, "--client", agent.address)
    files = ("--data-dir", str(agent.directory), "--invitation-file", str(file))
    agent.start(raftreg("agent", *flags, *files))
    await until("the agent works", lambda: well(agent))


async def is_listed(server, host):
    return host.name in await run(server, "nodes")


async def well(host):
    return re.search(rf"{host.name} +\S+ +passing", await run(host, "nodes"))


async def voters(host, count):
    return (await run(host, "operator", "raft", "peers")).count(" yes") == count


@pytest.fixture
async def cluster(new_cluster):
    cluster = new_cluster(servers=3, agents=2)
    first, *others = cluster.servers
    cluster.invitation = (await set_up(first, "init"))["invitation"]
    word = await run(first, "invite", "--server", "--uses", "2")
    await asyncio.gather(*(set_up(server, "join", word) for server in others))
    await until("three voters", lambda: voters(first, 3))
    return cluster


async def test_hosts_join_while_the_leader_dies_and_leave_unless_the_majority_would_go(cluster):
    (first, second, third), (agent, container) = cluster.servers, cluster.agents
    assert "already belongs" in await run(first, "init")
    word = await run(second, "invite", "--uses", "1", "--service", "web")
    first.send(signal.SIGSTOP)  # accepts connections, and never answers
    await set_up(agent, "join", word, "--timeout", "60s")
    first.kill()
    assert "with sudo on a server" in await run(agent, "kv", "put", "a", "b", code=3)
    assert "is used up" in await run(container, "join", "-", *own(container), stdin=word, code=3)
    assert f"lacks {first.name}" in await run(third, "leave", code=5)

    cluster_files = third.directory / "ca-key.pem", third.directory / "data/raft"
    assert all(path.exists() for path in cluster_files)
    first.start(raftreg("server", "--config", str(first.directory / "server.toml")))
    await until("the first server is back", lambda: run(second, "status"))
    for host in (agent, third):
        token = next(host.directory.glob("[hm]*-token")).read_text().strip()
        assert "its tokens are revoked" in await run(host, "leave")
        assert await host.stop() == 0
        assert host.name not in await run(second, "nodes")
        assert "ACL not found" in await run(second, "nodes", "--token", token, code=3)
        assert "Nothing to do" in await run(host, "leave")
    assert not any(path.exists() for path in cluster_files)
    await set_up(third, "join", await run(first, "invite", "--server"))


async def test_a_container_returns_after_a_change_of_the_cas_and_a_recovery(cluster):
    (survivor, *_), (container, _) = cluster.servers, cluster.agents
    file = survivor.directory / "invitation"
    file.write_text(cluster.invitation)
    await start_as_container(container, file)
    assert await container.stop() == 0
    await until("new CAs", lambda: run(survivor, "tls", "ca", "rotate", "--wait", "0s"))

    await start_as_container(container, file)
    await run(survivor, "forget", "--force", container.name)
    await until("it has joined by its old invitation", lambda: is_listed(survivor, container))
    for server in cluster.servers:
        server.kill()
    assert "cluster of one" in await run(survivor, "operator", "recover", "--yes")
    survivor.start(raftreg("server", "--config", str(survivor.directory / "server.toml")))
    status = await until("it reports the new CA", lambda: run(survivor, "tls", "ca", "status"))
    assert "1 of 1 agents trust no former CA" in status


async def test_a_host_gets_only_the_addresses_that_its_invitation_was_given(new_cluster):
    cluster = new_cluster(servers=1, agents=1)
    (server,), (agent,) = cluster.servers, cluster.agents
    await set_up(server, "init")
    word = await run(server, "invite", "--address", server.address)  # its own one has the port
    await run(agent, "join", word, *own(agent))
    assert tomllib.loads((agent.directory / "agent.toml").read_text())["join"] == [server.address]


async def test_an_agent_joins_by_a_file_and_the_cas_outlast_a_restore(new_cluster):
    cluster = new_cluster(servers=1, agents=1)
    (server,), (agent,) = cluster.servers, cluster.agents
    word = (await set_up(server, "init", "--datacenter", "west"))["invitation"]
    assert "knows no other server" in await run(server, "leave", code=5)
    file = server.directory / "invitation"
    file.write_text(f"{word}\r\n", "utf-16")
    for _ in range(2):
        await start_as_container(agent, file)
        if file.exists():  # the running agent joins again, with a new secret
            revoked = (agent.directory / "host-token").read_text()
            await run(server, "forget", "--force", agent.name)
            await until("it is back", lambda: is_listed(server, agent))
            assert (agent.directory / "host-token").read_text() != revoked
        assert await agent.stop() == 0
        file.unlink(missing_ok=True)
    assert "revoked its tokens" in await run(server, "forget", agent.name)

    backup = str(server.directory / "backup.snap")
    await run(server, "snapshot", "save", backup)
    server.kill()
    cluster.wipe(server)
    for path in server.directory.glob("*.pem"):
        path.unlink()
    server.start(
        raftreg("server", "--config", str(server.directory / "server.toml"), "--restore", backup)
    )
    await until("the server has its CAs and tokens back", lambda: well(server))

    assert json.loads(await run(server, "invite", "list", "--json")) == []
    new = (await run(server, "invite")).split()[-1]
    assert parse_word(new).ca_sha256 == parse_word(word).ca_sha256
    (listed,) = json.loads(await run(server, "invite", "list", "--json"))
    assert listed["ID"] in await run(server, "invite", "revoke", new)
    assert "revoked" in await run(server, "invite", "list", "--all")
    secrets = (word, new, (agent.directory / "host-token").read_text().strip())
    assert not any(secret in host.log.read_text() for host in cluster.members for secret in secrets)
