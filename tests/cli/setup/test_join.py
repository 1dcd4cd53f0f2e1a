"""Hosts that join a server in this process."""

import asyncio
import ssl
import tomllib
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import aiohttp
import msgspec
import pytest
from structlog.testing import capture_logs

from raftreg.config import AccessSettings, AgentSettings, ServerSettings, load
from raftreg.config.acl import AclTokens
from raftreg.config.authority import AUTHORITY_FILES, read_authority, write_authority
from raftreg.config.certificates import server_context
from raftreg.config.tls import TlsSettings
from raftreg.core.access.host_tokens import lookup_secret
from raftreg.errors import ConfigurationError, Conflict, Forbidden, RaftregError, Unreachable
from raftreg.runtime.clock import SystemClock
from raftreg.schema.access.joining import parse_word
from raftreg.server.access.recent_counts import REFUSALS_MAX
from raftreg.tls.authority import new_authority
from raftreg.tls.own_certificates import OwnCertificates
from raftreg_cli.setup import join
from raftreg_cli.setup.host import Host
from raftreg_cli.setup.layout import Layout, Role
from raftreg_cli.setup.texts import parsed_pairs
from tests.server.access_rig import MANAGEMENT, by
from tests.server.conftest import Running, running
from tests.support.ports import free_port
from tests.support.streams import stream_server
from tests.support.waiting import LIMIT_S, eventually
from tests.test_own_certificates import MovedClock

ENFORCE = AccessSettings(
    enabled=True, enforce=True, tokens=AclTokens(initial_management=MANAGEMENT)
)


@dataclass
class Cluster:
    """A server, and a directory for hosts."""

    api: Running
    directory: Path

    async def invite(self, **body):
        """Return a new invitation."""
        made = await self.api.json("PUT", "/v1/acl/invitations", json=body, **by(MANAGEMENT))
        return parse_word(made["Invitation"])

    def host(self, name="h1", role=Role.AGENT, place="", **chosen):
        """Return a host that has no ports but a free one."""
        config = self.directory / (place or name)
        config.mkdir(exist_ok=True)
        ports = {"http_port": free_port(), "dns_port": -1}
        if role is Role.SERVER:
            ports |= {"https_port": -1, "raft_port": free_port()}
        own = {"node": name, "bind": "127.0.0.1", **ports, **chosen}
        return Host(Layout(config, config / "data"), role, own)

    async def uses(self):
        """Return the uses of each invitation."""
        listed = await self.api.json("GET", "/v1/acl/invitations", **by(MANAGEMENT))
        return [each["Uses"] for each in listed]


def issued(directory, clock=None, **more):
    """Return settings of a server with new CAs, whose certificates exist."""
    write_authority(str(directory / "ca"), new_authority())
    own = {"data_dir": str(directory / "data"), "authority_dir": str(directory / "ca"), **more}
    OwnCertificates(ServerSettings(**own), clock or SystemClock()).issue()
    return own


@asynccontextmanager
async def started(directory, **given):
    async with running(
        SystemClock(), **{"acl": ENFORCE, "https_port": free_port(), **given}
    ) as api:
        await eventually(lambda: api.machine.state.acl.is_on)
        yield Cluster(api, directory)


def files_of(host):
    found = (path for path in host.layout.config.rglob("*") if path.is_file())
    return {path.name: (path.read_bytes(), path.stat().st_mtime_ns) for path in found}


async def test_an_agent_gets_the_ca_and_tokens_and_a_second_run_changes_nothing(cluster):
    word, host = await cluster.invite(Uses=1), cluster.host()
    assert await join.join(host, word, LIMIT_S)
    files, index = files_of(host), cluster.api.machine.state.index
    assert set(files) == {"agent.toml", "client.toml", "ca.pem", "host-token", "lookup-token"}
    assert not any(b"PRIVATE" in content for content, _ in files.values())
    assert not (host.layout.config / "host-token").stat().st_mode & 0o077
    async with host.client([f"https://{host.settings().join[0]}"]) as client:
        assert (await client.acl.own_token())["Description"] == "host h1"
    assert not await join.join(cluster.host(), word, LIMIT_S)
    assert (files_of(host), cluster.api.machine.state.index) == (files, index)


async def test_a_server_gets_all_cas(cluster):
    host = cluster.host("s2", Role.SERVER)
    await join.join(host, await cluster.invite(Server=True), LIMIT_S)
    settings = host.settings()
    own = read_authority(settings.authority_dir)
    assert own == read_authority(str(cluster.directory / "ca"))
    assert (tuple(own), settings.join) == (AUTHORITY_FILES[:4], ("127.0.0.1:8300",))


async def test_a_dry_run_gets_no_key_and_uses_nothing(cluster):
    word, host = await cluster.invite(Server=True), cluster.host("s2", Role.SERVER)
    body = {"Secret": word.secret.hex(), "Node": "s2", "Token": "0" * 32, "DryRun": True}
    assert list((await cluster.api.json("PUT", "/v1/acl/join", json=body))["Files"]) == ["ca.pem"]
    files = await join.preview(host, word, LIMIT_S)
    assert tomllib.loads(files[str(host.settings_file)])["node"] == "s2"
    assert (files_of(host), await cluster.uses()) == ({}, [0])


@pytest.mark.parametrize("failing", ["host-token", "lookup-token", "ca.pem", "agent.toml"])
async def test_a_join_that_fails_half_way_continues(cluster, monkeypatch, failing):
    word, host, write = await cluster.invite(Uses=1), cluster.host(), Layout.write

    def full_disk(self, name, *rest):
        if name == failing:
            raise OSError(28, "No space left on device")
        write(self, name, *rest)

    with monkeypatch.context() as patch, pytest.raises(OSError, match="No space"):  # noqa: PT012
        patch.setattr(Layout, "write", full_disk)
        await join.join(host, word, LIMIT_S)
    assert await join.join(host, word, LIMIT_S)
    await cluster.api.json("GET", "/v1/acl/token/self", **by(host.secret()))


async def test_of_two_hosts_that_race_for_one_use_one_wins(cluster):
    word = await cluster.invite(Uses=1)
    joins = (join.join(cluster.host(f"h{number}"), word, LIMIT_S) for number in range(2))
    results = await asyncio.gather(*joins, return_exceptions=True)
    results.remove(True)
    assert "is used up" in results[0].message


@pytest.mark.parametrize(
    "name", ["agent.toml", "server.toml", "ca.pem", "client.toml", "data/node-id"]
)
async def test_files_of_others_are_never_replaced(cluster, name):
    host = cluster.host()
    host.layout.data.mkdir()
    (host.layout.config / name).write_text("mine")
    before = files_of(host)
    with pytest.raises(Conflict, match=f"set up by hand.*{name}"):
        await join.join(host, await cluster.invite(), LIMIT_S)
    assert (files_of(host), await cluster.uses()) == (before, [0])


async def test_what_is_wrong_on_the_host_is_found_before_the_invitation_is_used(cluster):
    word = await cluster.invite()
    faults = {
        "add --set http_port=PORT": {"http_port": cluster.api.server.port},
        "did you mean 'dns_port'": {"dns_prot": 53},
        "renew_s in the options": {"renew_s": "often"},
    }
    for message, chosen in faults.items():
        with pytest.raises(ConfigurationError, match=message):
            await join.join(cluster.host(**chosen), word, LIMIT_S)
    assert (files_of(cluster.host()), await cluster.uses()) == ({}, [0])


async def test_values_of_the_command_line_stay_text(cluster):
    hostile = 'a"\nenable_script_checks = true\n\\ \x7f ü \U0001f600'
    chosen = parsed_pairs(
        [f"node_meta.a b.c={hostile}", "node_meta.rack=7", "recursors=['10.0.0.2']"]
    )
    host = cluster.host(place='odd "place"', **chosen)
    await join.join(host, await cluster.invite(), LIMIT_S)
    settings = host.settings()
    assert settings.node_meta == {"a b.c": hostile, "rack": "7"}
    assert (settings.enable_script_checks, settings.recursors) == (False, ("10.0.0.2",))


async def test_a_host_stays_in_its_role_and_its_cluster(cluster, tmp_path):
    await join.join(cluster.host(), await cluster.invite(), LIMIT_S)
    with pytest.raises(Conflict, match="an agent already"):
        await join.join(cluster.host(role=Role.SERVER), await cluster.invite(Server=True), LIMIT_S)
    async with started(tmp_path, **issued(tmp_path / "other")) as other:
        with pytest.raises(Conflict, match="another cluster"):
            await join.join(cluster.host(), await other.invite(), LIMIT_S)


async def test_a_host_whose_tokens_are_gone_gets_new_ones_by_a_new_invitation(cluster):
    used, host = await cluster.invite(Uses=1), cluster.host()
    await join.join(host, used, LIMIT_S)
    assert await cluster.api.json("DELETE", "/v1/acl/hosts/H1", **by(host.secret())) is True
    with pytest.raises(Forbidden, match="used up"):
        await join.join(host, used, LIMIT_S)
    await join.join(host, await cluster.invite(), LIMIT_S)
    await cluster.api.json("GET", "/v1/acl/token/self", **by(lookup_secret(host.secret())))


@pytest.mark.parametrize("is_finished", [True, False])
async def test_a_revoked_secret_is_never_valid_again(cluster, is_finished):
    word, host = await cluster.invite(), cluster.host()
    await join.join(host, word, LIMIT_S)
    leaked = host.secret()
    await cluster.api.json("DELETE", "/v1/acl/hosts/h1", **by(MANAGEMENT))
    if not is_finished:
        host.settings_file.unlink()
    assert await join.join(host, word, LIMIT_S)
    for secret, status in ((leaked, 403), (lookup_secret(leaked), 403), (host.secret(), 200)):
        assert (await cluster.api.ask("GET", "/v1/acl/token/self", **by(secret)))[0] == status


async def test_a_forgotten_container_gets_a_new_secret_at_its_start(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(join.process, "run", asyncio.run)
    (tmp_path / "word").write_text((await cluster.invite()).text())
    flags = {"data_dir": str(tmp_path / "c"), "invitation_file": str(tmp_path / "word")}
    read = partial(load, AgentSettings, flags={**cluster.host().chosen, **flags}, env={})

    async def start():
        return (await asyncio.to_thread(join.join_for_agent, read(), read))().acl.token("agent")

    first = await start()
    assert await start() == first
    await cluster.api.json("DELETE", "/v1/acl/hosts/h1", **by(MANAGEMENT))
    for secret, status in ((await start(), 200), (first, 403)):
        assert (await cluster.api.ask("GET", "/v1/acl/token/self", **by(secret)))[0] == status


async def test_a_second_run_refuses_other_terms_and_options(cluster):
    host = cluster.host()
    await join.join(host, await cluster.invite(), LIMIT_S)
    assert not await join.join(host, await cluster.invite(), LIMIT_S)
    for terms in ({"Services": ["web"]}, {"Keys": False}):
        with pytest.raises(Conflict, match="other services or keys"):
            await join.join(host, await cluster.invite(**terms), LIMIT_S)
    host.check_options()
    with pytest.raises(Conflict, match=r"another node, node_meta\.a in"):
        Host(host.layout, host.role, {"node": "h2", "node_meta.a": "b"}).check_options()
    host.settings_file.write_text(host.settings_file.read_text() + "[acl]\nopen = true\n")
    with pytest.raises(ConfigurationError, match=r"write acl\.NAME = VALUE"):
        host.settings()


async def test_an_agent_cant_become_a_server_or_act_for_another_host(cluster):
    word, host = await cluster.invite(MayReplace=True), cluster.host()
    with pytest.raises(Conflict, match="a server's name"):
        await join.join(cluster.host("S1"), word, LIMIT_S)
    await join.join(host, word, LIMIT_S)
    for method, path in (("PUT", "invitations"), ("GET", "invitations"), ("DELETE", "hosts/h2")):
        assert (await cluster.api.ask(method, f"/v1/acl/{path}", **by(host.secret())))[0] == 403
    ended = await cluster.invite(Server=True, TTLSeconds=0.001)
    body = {"Secret": ended.secret.hex(), "Node": "h1", "Token": host.secret()}
    assert list((await cluster.api.json("PUT", "/v1/acl/join", json=body))["Files"]) == ["ca.pem"]


@pytest.mark.parametrize("offers", ["its own CA", "the right CA", "both"])
async def test_a_server_in_the_middle_never_sees_the_secret(cluster, tmp_path, offers):
    middle, seen = ServerSettings(**issued(tmp_path / "middle")), bytearray()
    own, right = (
        read_authority(str(each / "ca"))["ca.pem"] for each in (tmp_path / "middle", tmp_path)
    )
    body = {"its own CA": own, "the right CA": right, "both": own + right}[offers]

    async def serve(reader, writer):
        seen.extend(await reader.read(65536))
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        seen.extend(await reader.read(65536))

    tls = server_context(middle.tls.cert_file, middle.tls.key_file)
    async with stream_server(serve, tls=tls) as port:
        word = await cluster.invite(Addresses=[f"127.0.0.1:{port}"])
        with pytest.raises(RaftregError, match="did not get") as caught:
            await join.join(cluster.host(), word, LIMIT_S)
    assert seen.startswith(b"GET /v1/acl/join/ca")
    assert b"PUT" not in seen
    assert word.secret.hex() not in caught.value.message


async def test_each_address_that_was_tried_is_named_and_one_that_answers_is_enough(cluster):
    dead = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    word = await cluster.invite()
    with pytest.raises(Unreachable, match=rf"(?s)no server was reached.*{dead[0]}.*{dead[1]}"):
        await join.join(cluster.host(), msgspec.structs.replace(word, addresses=dead), 0.2)
    mixed = msgspec.structs.replace(word, addresses=(*dead, *word.addresses))
    assert await join.join(cluster.host(), mixed, LIMIT_S)


async def test_a_wrong_clock_is_named(tmp_path):
    behind = MovedClock()
    behind.days = -400
    async with started(tmp_path, **issued(tmp_path, behind)) as cluster:
        with pytest.raises(Forbidden, match=r"has expired\. The clock of this host shows"):
            await join.join(cluster.host(), await cluster.invite(), LIMIT_S)


async def test_wrong_secrets_are_limited_and_logged_and_make_no_entry(cluster):
    word = await cluster.invite()
    index, body = (
        cluster.api.machine.state.index,
        {"Secret": "a" * 32, "Node": "h", "Token": "b" * 32},
    )
    with capture_logs() as logs:
        answers = [await cluster.api.ask("PUT", "/v1/acl/join", json=body) for _ in range(15)]
    assert [status for status, _, _ in answers] == [403] * REFUSALS_MAX + [429] * (
        15 - REFUSALS_MAX
    )
    assert [each["event"] for each in logs].count("join_refused") == REFUSALS_MAX
    assert "aaaa" not in str(logs) + str(answers)
    assert cluster.api.machine.state.index == index
    assert await join.join(cluster.host(), word, LIMIT_S)


async def test_a_cluster_that_was_set_up_by_hand_says_what_it_lacks(tmp_path):
    files = ServerSettings(**issued(tmp_path)).tls
    (tmp_path / "key").write_bytes(b"k" * 32)
    strict = msgspec.structs.replace(files, verify_client=True)
    lacks = (
        ("HTTPS port", {"tls": TlsSettings(), "https_port": -1}),
        ("verify_client", {"tls": strict}),
        ("authority_dir with ca-key.pem", {"tls": files}),
    )
    for text, given in lacks:
        async with started(tmp_path, **given) as cluster:
            asked = cluster.api.ask(
                "PUT", "/v1/acl/invitations", json={"Server": True}, **by(MANAGEMENT)
            )
            status, message, _ = await asked
            assert (status, text in message) == (409, True)
    async with started(tmp_path, tls=files) as cluster:
        assert await join.join(cluster.host(), await cluster.invite(), LIMIT_S)
    keyed = {"authority_dir": str(tmp_path / "ca"), "encrypt_key_file": str(tmp_path / "key")}
    async with started(tmp_path, tls=files, **keyed) as cluster:
        host = cluster.host("s2", Role.SERVER)
        await join.join(host, await cluster.invite(Server=True), LIMIT_S)
    assert host.settings().encrypt_key_file == str(tmp_path / "s2/encrypt.key")
    assert files_of(host)["encrypt.key"][0] == b"k" * 32


@pytest.mark.parametrize("fast_path", [True, False])
async def test_a_local_default_token_does_not_count_over_https(tmp_path, fast_path):
    acl = msgspec.structs.replace(ENFORCE, default_token_local=True)
    async with started(tmp_path, acl=acl, fast_path=fast_path, **issued(tmp_path)) as cluster:
        server = cluster.api.server
        server.context.authorizer.default_token = lambda: MANAGEMENT
        tls = ssl.create_default_context(cafile=server.context.settings.tls.ca_file)  # noqa: TID251
        async with aiohttp.ClientSession(headers={"Host": "localhost"}) as http:
            for url, status in [
                (cluster.api.url, 404),
                (server.context.settings.public_https, 403),
            ] * 2:
                async with http.get(f"{url}/v1/kv/a", ssl=tls) as response:
                    assert response.status == status


async def test_the_right_to_write_all_hosts_does_not_revoke_the_token_of_a_server(cluster):
    api, server = cluster.api, cluster.host("s2", Role.SERVER)
    await join.join(server, await cluster.invite(Server=True), LIMIT_S)
    await join.join(cluster.host(), await cluster.invite(), LIMIT_S)
    policy = {"Name": "hosts", "Rules": 'node_prefix "" { policy = "write" }'}
    await api.json("PUT", "/v1/acl/policy", json=policy, **by(MANAGEMENT))
    body = {"Policies": [{"Name": "hosts"}]}
    token = (await api.json("PUT", "/v1/acl/token", json=body, **by(MANAGEMENT)))["SecretID"]
    for node, secret, status in (("h1", token, 200), ("s2", token, 403), ("s2", MANAGEMENT, 200)):
        assert (await api.ask("DELETE", f"/v1/acl/hosts/{node}", **by(secret)))[0] == status


async def test_a_second_run_passes_when_another_cluster_has_the_old_address(cluster, tmp_path):
    word, host = await cluster.invite(), cluster.host()
    await join.join(host, word, LIMIT_S)
    async with started(tmp_path, **issued(tmp_path / "other")) as other:
        moved = msgspec.structs.replace(word, addresses=(await other.invite()).addresses)
        assert not await join.join(host, moved, LIMIT_S)
