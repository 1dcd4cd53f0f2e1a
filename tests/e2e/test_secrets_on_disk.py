"""What somebody finds in the files of a server, and in a backup."""

import gzip
from contextlib import suppress

from tests.e2e.api import Api
from tests.e2e.conftest import NewCluster
from tests.support.waiting import until


async def test_files_are_private_and_a_backup_has_no_token(
    api: Api, new_cluster: NewCluster
) -> None:
    """Only the agent keeps a token: that of a registration, which it has to repeat."""
    cluster = new_cluster(servers=1)
    (server,) = cluster.servers
    server.directory.mkdir(parents=True, exist_ok=True)
    (server.directory / "acl.toml").write_text("[acl]\nenabled = true\nenforce = true\n")
    server.flags = ["--config", str(server.directory / "acl.toml")]
    cluster.start()

    async def bootstrap() -> str | None:
        response = await api.request("PUT", server, "/v1/acl/bootstrap")
        return response.json()["SecretID"] if response.status == 200 else None

    admin = await until("access control is on", bootstrap)

    async def ask(method: str, path: str, body: object = None, secret: str = admin) -> bytes:
        headers = {"X-Consul-Token": secret}
        response = await api.request(method, server, f"/v1/{path}", body=body, headers=headers)
        assert response.status == 200, response.text
        return response.body

    web = "33333333-3333-4333-8333-333333333333"
    await ask("PUT", "acl/token", {"SecretID": web, "ServiceIdentities": [{"ServiceName": "web"}]})
    await ask("POST", "query", {"Name": "q", "Token": web, "Service": {"Service": "web"}})
    await ask("PUT", "agent/service/register", {"Name": "web"}, web)
    await ask("GET", "agent/connect/ca/leaf/web", secret=web)
    backup = gzip.decompress(await ask("GET", "snapshot"))
    assert await server.stop() == 0

    assert b"PRIVATE KEY" in backup
    paths = [server.data_dir, *server.data_dir.rglob("*")]
    assert [path for path in paths if path.stat().st_mode & 0o077] == []
    contents = {"backup": backup} | {
        path.name: path.read_bytes() for path in paths if path.is_file()
    }
    for secret, places in ((admin, []), (web, ["registrations.log"])):
        assert [name for name, data in contents.items() if secret.encode() in data] == places


async def test_an_erased_secret_is_in_no_file_of_any_host(
    api: Api, new_cluster: NewCluster
) -> None:
    """That includes the logs of the processes, and a server that was down meanwhile."""
    cluster, secret = new_cluster(servers=3, agents=1), "hunter2-of-the-test"
    cluster.start()
    leader = await api.settled(cluster)
    (agent,), absent = cluster.agents, next(it for it in cluster.servers if it is not leader)

    async def holders() -> set[str]:
        found = set()
        for member in cluster.members:
            for path in member.directory.rglob("*"):
                with suppress(OSError):  # a directory, or removed meanwhile
                    data = path.read_bytes()
                    found |= {f"{member.name}: {path.name}"} if secret.encode() in data else set()
        return found

    async def has_output() -> bool:
        return secret in (await api.get(absent, "/v1/health/checks/web?stale")).text

    async def is_gone(path: str) -> bool:
        return secret not in (await api.get(leader, path)).text

    await api.kv_put(leader, "password", secret.encode())
    check = {"CheckID": "c", "TTL": "1h", "Status": "passing"}
    service = {"Name": "web", "Meta": {"password": secret}, "Check": check}
    await api.put(agent, "/v1/agent/service/register", service)
    await api.put(agent, "/v1/agent/check/update/c", {"Status": "critical", "Output": secret})
    await until("the output at each server", has_output)
    assert f"{agent.name}: registrations.log" in await holders()
    assert await absent.stop() == 0

    await api.put(agent, "/v1/agent/service/deregister/web")
    await until("the deregistration", lambda: is_gone("/v1/health/service/web"))
    for path in ("kv/password", "history/values/password", "history/catalog?service=web"):
        assert (await api.request("DELETE", leader, f"/v1/{path}")).status == 200
    assert await agent.stop() == 0  # or it would take 30 s
    cluster.start()

    async def is_in_no_file() -> bool:
        assert await holders() == set()
        return True

    await until("the end of all copies", is_in_no_file, limit_s=60, poll_s=0.5)
