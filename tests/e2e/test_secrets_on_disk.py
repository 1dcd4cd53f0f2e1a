"""What somebody finds in the files of a server, and in a backup."""

from __future__ import annotations

import gzip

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
