"""The cluster key and the CA of Raft are changed under load, by docs/operations/security.md."""

import hashlib
import signal
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, chdir
from pathlib import Path

from click.testing import CliRunner

from raftreg.config.authority import RAFT_CA, RAFT_CA_KEY, write_authority
from raftreg.raft.network.credentials import Credentials
from raftreg.runtime.durable import write_durably
from raftreg.tls.authority import Pair, new_authority
from raftreg_cli.main import cli
from tests.e2e.api import Api
from tests.e2e.cluster import PATIENT, Cluster, Member
from tests.e2e.load import loading
from tests.released.versions import LATEST
from tests.support.waiting import eventually, until


def _configure(server: Member, setting: str, path: Path) -> None:
    settings = server.directory / "server.toml"
    settings.write_text(f'{PATIENT}{setting} = "{path}"\n')
    server.flags = ["--config", str(settings)]


async def _shown(api: Api, server: Member) -> dict[str, str]:
    stats = (await api.get(server, "/v1/agent/self")).json()["Stats"]
    return dict(stats.get("raft_credentials", {}))


async def _reload(api: Api, servers: Sequence[Member], expected: Credentials) -> None:
    """Reload servers at the same moment; wait until the first one shows the step as done."""
    for server in servers:
        server.send(signal.SIGHUP)

    async def done() -> bool:
        shown = await _shown(api, servers[0])
        return {shown.get(server.name) for server in servers} == {str(expected)}

    await until(f"'{expected}' at each server", done)


@asynccontextmanager
async def _undisturbed(api: Api, cluster: Cluster) -> AsyncIterator[None]:
    """Write and hold a lock at the first two servers; no write may fail, and no term begin."""
    leader, follower, _ = cluster.servers
    await api.settled(cluster)
    for server in cluster.servers:
        await eventually(lambda server=server: "server_started" in server.log.read_text())

    async def leads() -> bool:
        if await api.leader(cluster) is not leader:
            await api.put(leader, f"/v1/operator/raft/transfer-leader?id={leader.name}")
        return await api.leader(cluster) is leader

    await until("the first server leads", leads)
    term = (await api.raft(leader))["term"]
    session = (await api.put(follower, "/v1/session/create", {})).json()["ID"]
    assert await api.kv_put(follower, "lock", b"", f"?acquire={session}")
    async with loading(api, [leader, follower], "load") as load:
        await load.more(20)
        yield
        await load.more(20)
    assert load.failed == 0
    assert await load.lost(follower) == []
    assert (await api.get(follower, "/v1/kv/lock")).json()[0]["Session"] == session
    assert [(await api.raft(server))["term"] for server in (leader, follower)] == [term, term]


async def _is_shut_out(api: Api, cluster: Cluster, cause: str) -> None:
    """Wait until the last server has no connection, and the others have logged the cause."""
    *others, last = cluster.servers

    async def shut_out() -> bool:
        shown = {(await _shown(api, server))[last.name] for server in others}
        return shown == {"not connected"} and not await api.leader_at(last)

    await until("the end of all connections of the last server", shut_out)
    await eventually(lambda: all(cause in server.log.read_text() for server in others))


async def test_the_key_changes_beside_a_server_of_the_last_release(api, new_cluster, tmp_path):
    """That server takes the first new key by a restart. It misses the second, and stays out."""
    cluster = new_cluster(servers=3)
    *new, old = cluster.servers
    old.sources = LATEST.sources()
    keys = [b"a first key\r\nof two \xff lines", b"the second key of the cluster", b"3" * 32]
    for server in cluster.servers:
        server.directory.mkdir()
        (server.directory / "key").write_bytes(keys[0] + b"\r\n")
        _configure(server, "encrypt_key_file", server.directory / "key")

    async def add(step: int) -> None:
        for server in new:
            (server.directory / "key.next").write_bytes(keys[step])
        await _reload(api, new, Credentials.of_keys(keys[step - 1 : step + 1]))

    async def switch(step: int) -> None:
        for server in new:
            (server.directory / "key.next").replace(server.directory / "key")
        await _reload(api, new, Credentials.of_keys([keys[step]]))

    async with _undisturbed(api, cluster):
        await add(1)
        await old.stop()
        (old.directory / "key").write_bytes(keys[1])
        cluster.start()
        await api.leader(cluster)
        await switch(1)
        await until("a write at the old server", lambda: api.kv_put(old, "still", b"in"))
        await add(2)
        await switch(2)
        await _is_shut_out(api, cluster, "the peer has another shared key")
    assert not any(key in server.log.read_bytes() for key in keys for server in new)


async def test_a_key_with_a_byte_order_mark_fits_the_last_release(api, new_cluster, tmp_path):
    """As in a rolling upgrade of hosts that all have such a file: no connection is refused."""
    cluster = new_cluster(servers=3)
    old = cluster.servers[1]
    old.sources = LATEST.sources()
    (tmp_path / "key").write_text("the key of the cluster\r\n", "utf-16")
    for server in cluster.servers:
        server.directory.mkdir()
        _configure(server, "encrypt_key_file", tmp_path / "key")
    cluster.start()
    await api.leader(cluster)
    await until("a write at the old server", lambda: api.kv_put(old, "key", b"value"))
    assert not any("another shared key" in server.log.read_text() for server in cluster.servers)


def _new_ca(directory: Path) -> Pair:
    """Make a CA by the command of the documentation."""
    directory.mkdir()
    with chdir(directory):
        made = CliRunner().invoke(cli, ["tls", "ca", "create", "--days", "36500"])
    assert made.exit_code == 0, made.output
    return Pair(*((directory / f"consul-agent-ca{end}.pem").read_bytes() for end in ("", "-key")))


def _fingerprint(ca: Pair) -> str:
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(ca.certificate.decode())).hexdigest()[:8]


async def test_the_ca_of_raft_changes(api, new_cluster, tmp_path):
    """All servers take the first new CA. One of them misses the second, and stays out."""
    cluster, files = new_cluster(servers=3), new_authority()
    first = Pair(files[RAFT_CA], files[RAFT_CA_KEY])
    second, third = (_new_ca(tmp_path / name) for name in ("second", "third"))
    for server in cluster.servers:
        write_authority(str(server.directory), files)
        _configure(server, "authority_dir", server.directory)

    async def change(servers: Sequence[Member], old: Pair, new: Pair) -> None:
        for trusted, signer in (([old, new], old), ([old, new], new), ([new], new)):
            for server in servers:
                write_durably(server.directory / RAFT_CA, b"".join(c.certificate for c in trusted))
                write_durably(server.directory / RAFT_CA_KEY, signer.key)
            shown = Credentials(tuple(map(_fingerprint, trusted)), _fingerprint(signer))
            await _reload(api, servers, shown)

    async with _undisturbed(api, cluster):
        await change(cluster.servers, first, second)
        await change(cluster.servers[:2], second, third)
        await _is_shut_out(api, cluster, "the two servers trust different CAs")
