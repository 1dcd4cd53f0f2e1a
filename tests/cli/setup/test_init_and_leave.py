"""`raftreg init` and `raftreg leave` on hosts whose process does not run."""

import tomllib

import pytest
from structlog.testing import capture_logs

from raftreg.config import ServerSettings
from raftreg.core.access.host_tokens import accessors_of
from raftreg.core.state import State
from raftreg.errors import ConfigurationError, Conflict
from raftreg.raft.network.probe import Found
from raftreg.runtime.clock import SystemClock
from raftreg_cli.processes import recovery
from raftreg_cli.processes.founding import Backup
from raftreg_cli.setup import found, join
from raftreg_cli.setup.host import Host
from raftreg_cli.setup.layout import Layout, Role
from raftreg_cli.setup.leave import leave
from raftreg_cli.setup.texts import parsed_pairs
from tests.cli.setup.test_join import files_of
from tests.server.access_rig import MANAGEMENT, by
from tests.server.conftest import running
from tests.support.ports import free_port
from tests.support.waiting import LIMIT_S


def first_server(directory, **chosen):
    ports = {name: free_port() for name in ("http_port", "https_port", "raft_port")}
    own = {"node": "s1", "bind": "127.0.0.1", "dns_port": -1, **ports, **chosen}
    directory.mkdir(exist_ok=True)
    return Host(Layout(directory, directory / "data"), Role.SERVER, own)


async def test_a_restore_that_is_refused_leaves_no_file(tmp_path, monkeypatch):
    async def find_servers(*_, **__):
        return Found(majority=["s2"], refusing=[])

    backup = Backup(state=State(), authority={}, saved_s=0.0)
    monkeypatch.setattr(found, "read_backup", lambda _, **__: backup)
    monkeypatch.setattr("raftreg_cli.processes.recovery.find_servers", find_servers)
    host = first_server(tmp_path)
    with pytest.raises(Conflict, match="s2 still has a majority"):
        await found.found(host, tmp_path / "backup")
    assert files_of(host) == {}


async def test_a_restore_says_what_it_undoes(tmp_path, monkeypatch):
    async def find_servers(*_, **__):
        return Found(majority=[], refusing=[])

    monkeypatch.setattr("raftreg_cli.processes.recovery.find_servers", find_servers)
    path = tmp_path / "backup"
    async with running(SystemClock()) as api:
        await api.json("GET", "/v1/connect/ca/roots")
        async with api.http.get(f"{api.url}/v1/snapshot") as response:
            path.write_bytes(await response.read())
    _, (age, root) = await found.found(first_server(tmp_path / "new"), path)
    assert " old. Tokens revoked and denies added since then are undone." in age
    assert "new root" in root
    with capture_logs() as logs:
        await recovery.restore_once(ServerSettings(data_dir=str(tmp_path / "d"), restore=str(path)))
    assert all(each in str(logs) for each in ("are undone", root))


async def test_no_cluster_is_founded_that_no_host_could_join(tmp_path):
    host = first_server(tmp_path, https_port=-1)
    with pytest.raises(Conflict, match="needs an HTTPS port"):
        await found.found(host, None)
    assert files_of(host) == {}


def test_the_first_server_lists_the_address_that_it_is_reached_at(tmp_path):
    template = '{{ GetAllInterfaces | include "network" "127.0.0.1/32" | attr "address" }}'
    host = first_server(tmp_path, bind="0.0.0.0", advertise=template)
    written = tomllib.loads(found.preview(host, None)[str(host.settings_file)])
    assert written["join"] == [f"127.0.0.1:{host.chosen['raft_port']}"]


def test_names_in_tables_stay_as_they_were_typed(tmp_path):
    pairs = ["Node-Meta.My-Zone=a", "dns.service-ttl.shop-*=5", "dns.service_ttl.a.b=7"]
    host = first_server(tmp_path, **parsed_pairs(pairs))
    written = tomllib.loads(found.preview(host, None)[str(host.settings_file)])
    assert written["node_meta"] == {"My-Zone": "a"}
    assert written["dns"] == {"service_ttl": {"shop-*": 5, "a.b": 7}}


@pytest.mark.parametrize("pair", ["acl.tokens.dns=hush", "acl.tokens={agent='hush'}"])
async def test_no_token_gets_into_the_settings_which_everybody_may_read(tmp_path, pair):
    host = first_server(tmp_path, **parsed_pairs([pair]))
    with pytest.raises(ConfigurationError, match="everybody may read") as caught:
        await found.found(host, None)
    assert ("hush" in caught.value.message, files_of(host)) == (False, {})


async def test_a_folder_named_data_with_other_files_is_not_taken(tmp_path):
    host = first_server(tmp_path)
    host.layout.data.mkdir()
    (host.layout.data / "thesis.txt").write_text("mine")
    with pytest.raises(Conflict, match=r"thesis\.txt"):
        await found.found(host, None)


async def test_an_init_that_has_not_finished_does_not_pass_into_a_join(cluster, tmp_path):
    host = first_server(tmp_path / "s9", node="s9")
    await found.found(host, None)
    host.settings_file.unlink()
    with pytest.raises(Conflict, match="a server already"):
        await join.join(cluster.host("s9"), await cluster.invite(), LIMIT_S)
    with pytest.raises(Conflict, match="another cluster"):
        await join.join(host, await cluster.invite(Server=True), LIMIT_S)
    await leave(host.layout, force=False)
    assert await join.join(cluster.host("s9"), await cluster.invite(), LIMIT_S)
    assert not (host.layout.config / "ca-key.pem").exists()


async def test_an_agent_that_leaves_keeps_files_that_only_a_server_would_have_written(cluster):
    host, names = cluster.host(), {"management-token", "encrypt.key", "ca-key.pem"}
    for name in names:
        (host.layout.config / name).write_text("mine")
    await join.join(host, await cluster.invite(), LIMIT_S)
    await leave(host.layout, force=True)
    assert {path.name for path in host.layout.config.iterdir() if path.is_file()} == names


async def test_a_first_server_that_is_down_is_not_called_the_last_one(tmp_path):
    host = first_server(tmp_path)
    await found.found(host, None)
    with pytest.raises(Conflict, match=r"does not answer.*start it"):
        await leave(host.layout, force=False)


async def test_a_server_without_a_valid_token_does_not_leave_while_raft_counts_it(cluster):
    own = cluster.api.server.context.settings
    host = cluster.host("s2", Role.SERVER)
    await join.join(host, await cluster.invite(Server=True), LIMIT_S)
    await cluster.api.json("DELETE", f"/v1/acl/token/{accessors_of('s2')[0]}", **by(MANAGEMENT))
    # The only member of this cluster stands for the host, and for the server that it asks.
    (member,) = await cluster.api.json("GET", "/v1/status/peers")
    written = host.settings_file.read_text()
    written = written.replace(str(host.chosen["raft_port"]), member.rpartition(":")[2])
    written = written.replace("https_port = -1", f"https_port = {own.https_port}")
    host.settings_file.write_text(
        written.replace('listen = ["127.0.0.1"]', 'listen = ["127.0.0.2"]')
    )
    with pytest.raises(Conflict, match="operator raft remove s2"):
        await leave(host.layout, force=False)
    assert host.is_set_up
