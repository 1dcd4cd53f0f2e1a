"""Under `feature_level_max` a whole cluster is upgraded from 0.5, and goes back to it."""

import asyncio
import signal
from pathlib import Path
from typing import Any

from raftreg.core import levels
from raftreg.runtime.clock import new_id
from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member, clean_environment, raftreg
from tests.e2e.test_released_data import contained
from tests.released.versions import LATEST
from tests.support.waiting import eventually, until

_TOKEN = "0b6c3a52-7f0e-4d6a-9c55-3e1f8a2d4b70"
_AS_ADMIN = {"X-Consul-Token": _TOKEN}
_SNAPSHOT_ENTRIES = 60
_SETTINGS = f"""
raft_snapshot_threshold = {_SNAPSHOT_ENTRIES}
raft_trailing_logs = 5
acl.enabled = true
acl.enforce = false
acl.tokens.initial_management = "{_TOKEN}"
"""
_TABLES = (
    *("kv/?recurse", "session/list", "query", "event/list", "connect/intentions"),
    *("connect/ca/roots", "config/service-defaults", "catalog/service/db", "health/checks/db"),
    *("acl/tokens", "acl/roles", "acl/policies", "operator/autopilot/configuration"),
)


async def _send(api: Api, member: Member, path: str, body: object, method: str = "PUT") -> Any:
    headers = _AS_ADMIN | {"X-Raftreg-Request-Id": f"{new_id()}/1/1"}
    answer = await api.request(method, member, f"/v1/{path}", body=body, headers=headers)
    assert answer.status == 200, f"{path}: {answer.text}"
    return answer.json() if answer.body else None


async def _write_all_kinds(api: Api, agent: Member, name: str) -> None:
    """Write a row into each table of the registry, and into each file of an agent."""
    check = {"CheckID": name, "Name": name, "ServiceID": name, "Status": "passing"}
    service = {"ID": name, "Service": "db", "Port": 1, "Tags": ["a", "b"]}
    host = {"Node": name, "Address": "10.0.0.1", "Service": service, "Check": check}
    await _send(api, agent, "catalog/register", host)
    session = await _send(api, agent, "session/create", {"Node": name, "NodeChecks": [name]})
    tree = [{"KV": {"Verb": verb, "Key": f"{name}/txn"}} for verb in ("set", "get-tree")]
    source = {"Name": "web", "Action": "allow"}
    writes = [
        (f"kv/{name}/lock?acquire={session['ID']}", name),
        (f"kv/{name}/lasting?ttl=1h", name),
        ("txn", tree),
        ("config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"}),
        ("config", {"Kind": "service-intentions", "Name": name, "Sources": [source]}),
        (f"event/fire/{name}", name),
        ("acl/policy", {"Name": name, "Rules": 'key_prefix "" { policy = "read" }'}),
        ("acl/role", {"Name": name, "Policies": [{"Name": name}]}),
        ("acl/token", {"Description": name, "Roles": [{"Name": name}]}),
        ("operator/autopilot/configuration", {"MaxTrailingLogs": 300 + len(name)}),
        ("agent/token/dns", {"Token": _TOKEN}),
        ("agent/service/register", {"Name": name, "Port": 1, "Check": {"TTL": "1h"}}),
        (f"agent/check/pass/service:{name}", None),
    ]
    for path, body in writes:
        await _send(api, agent, path, body)
    await _send(api, agent, "query", {"Name": name, "Service": {"Service": "db"}}, "POST")
    await _send(api, agent, f"agent/connect/ca/leaf/{name}", None, "GET")


async def _contents(api: Api, server: Member) -> dict[str, Any]:
    """Return the tables, without indexes: a restore gives new ones."""

    def plain(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: plain(each) for name, each in value.items() if "Index" not in name}
        return list(map(plain, value)) if isinstance(value, list) else value

    found = {
        path: await api.request("GET", server, f"/v1/{path}", headers=_AS_ADMIN) for path in _TABLES
    }
    return {path: plain(answer.json()) for path, answer in found.items()}


async def _switch(api: Api, cluster: Cluster, sources: Path | None) -> None:
    """Restart the servers one by one as another version, and the agents with the first of them."""
    for server in cluster.servers:
        for member in (server, *cluster.agents):
            if member.sources != sources:
                await member.stop()
                member.sources = sources
        await api.settled(cluster)


async def output_of(command: str, member: Member) -> str:
    process = await asyncio.create_subprocess_exec(
        *raftreg(command, "--http-addr", member.url),
        stdout=asyncio.subprocess.PIPE,
        env=clean_environment(),
    )
    return " ".join((await process.communicate())[0].decode().split())


async def test_a_held_cluster_goes_back_with_all_that_it_wrote(api, new_cluster, tmp_path):
    cluster = new_cluster(servers=3, agents=1)
    released = LATEST.sources()
    (agent,), first = cluster.agents, cluster.servers[0]
    (tmp_path / "server.toml").write_text(_SETTINGS)
    for server in cluster.servers:
        server.flags = ["--config", str(tmp_path / "server.toml")]
    for member in cluster.members:
        member.sources = released
    cluster.servers[1].variables = {"RAFTREG_FEATURE_LEVEL_MAX": str(LATEST.level)}
    await api.settled(cluster)

    await _switch(api, cluster, None)
    await until("the management token", lambda: _send(api, agent, "acl/tokens", None, "GET"))
    await _write_all_kinds(api, agent, "in-a-snapshot")
    written = int((await api.raft(await api.leader(cluster)))["commit_index"])

    async def in_all_snapshots() -> bool:
        await api.kv_put(first, "filler", b"")
        stats = [await api.raft(server) for server in cluster.servers]
        return all(int(each["last_snapshot_index"]) > written for each in stats)

    await until("a snapshot at each server", in_all_snapshots, poll_s=0)
    await _write_all_kinds(api, agent, "in-the-log")
    before = await _contents(api, first)
    backup = (await api.request("GET", first, "/v1/snapshot", headers=_AS_ADMIN)).body
    for said in await asyncio.gather(output_of("status", agent), output_of("doctor", first)):
        assert f"held at {LATEST.level} by server-2" in said
        assert levels.FEATURES[levels.NEWEST] in said

    logged = len(agent.log.read_text())
    await _switch(api, cluster, released)
    for server in cluster.servers:
        after = await _contents(api, server)
        assert [path for path in _TABLES if not contained(after[path], before[path])] == []
    services = (await api.get(agent, "/v1/agent/services")).json()
    assert set(services) == {"in-a-snapshot", "in-the-log"}
    said = agent.log.read_text()[logged:]
    assert "it has another format" not in said
    assert "damaged" not in said

    await _send(api, first, "kv/?recurse", None, "DELETE")
    restored = await api.request("PUT", first, "/v1/snapshot", data=backup, headers=_AS_ADMIN)
    assert restored.status == 200, restored.text
    after = await _contents(api, first)
    assert [path for path in _TABLES if not contained(after[path], before[path])] == []


async def test_a_reload_lifts_the_hold_and_ends_the_way_back(api, new_cluster, tmp_path):
    cluster = new_cluster(servers=1)
    (server,), settings = cluster.servers, tmp_path / "server.toml"
    server.flags = ["--config", str(settings)]
    settings.write_text(f"feature_level_max = {levels.OLDEST - 1}\n")
    cluster.start()
    await eventually(lambda: not server.running)
    assert f"Write {levels.OLDEST}, or remove the setting" in server.log_tail()

    settings.write_text(f"feature_level_max = {levels.OLDEST}\n")
    await api.settled(cluster)

    async def has_level(level: int) -> bool:
        return (await api.raft(server))["feature_level"] == str(level)

    await until("the held level", lambda: has_level(levels.OLDEST))
    settings.write_text("")
    await eventually(lambda: "server_started" in server.log_tail())
    server.send(signal.SIGHUP)
    await until("the newest level", lambda: has_level(levels.NEWEST))

    await server.stop()
    server.sources = LATEST.sources()
    cluster.start()
    await eventually(lambda: not server.running)
    assert "start the newer version again; nothing was changed" in server.log_tail()
