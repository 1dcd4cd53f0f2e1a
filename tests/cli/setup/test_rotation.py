"""`raftreg tls ca rotate` against servers in this process, and hosts that follow it."""

import asyncio
import itertools
import shutil
import ssl
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trustme
from msgspec.structs import replace
from structlog.testing import capture_logs

from raftreg.client.api import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg.config import ServerSettings
from raftreg.config.authority import current_ca, read_authority, read_pem
from raftreg.errors import Conflict, Forbidden, InvalidRequest, TlsFailed, Unreachable
from raftreg.problems import Problems
from raftreg.raft.network.probe import Found
from raftreg.runtime.clock import SystemClock
from raftreg.schema.access.authority import AUTHORITY_PATH, HISTORY_PATH
from raftreg.server.access import wiring
from raftreg.server.access.authority import AuthorityRoutes
from raftreg.tls.authority import new_authority, signing_certificate
from raftreg.tls.fingerprints import fingerprints
from raftreg.tls.own_certificates import OwnCertificates
from raftreg.tls.reloading import certificate_files
from raftreg.tls.rotation import FORMER_MAX, STEPS, advanced, pairs, rotation_of
from raftreg.tls.succession import followed
from raftreg_agent.cluster.changed_tls import ChangedTls
from raftreg_agent.cluster.server_tls import server_tls
from raftreg_agent.cluster.trust import Trust
from raftreg_cli.call import Call
from raftreg_cli.output import Output
from raftreg_cli.processes.recovery import restore_once
from raftreg_cli.setup import found, join
from raftreg_cli.setup.invited import Inviter, NotVerified
from raftreg_cli.setup.layout import Role
from raftreg_cli.tls import rotation
from tests.cli.setup.test_init_and_leave import first_server
from tests.cli.setup.test_join import issued, started
from tests.server.access_rig import MANAGEMENT
from tests.support.waiting import LIMIT_S


def url_of(server):
    return server.api.server.context.settings.public_https


def stored(server):
    settings = server.api.server.context.settings
    return read_authority(settings.authority_dir, settings.data_dir)


@pytest.fixture
async def servers(tmp_path, monkeypatch):
    """Two servers with the same CAs. Each is a cluster of its own."""

    def routes(context, _):
        certificates = OwnCertificates(context.settings, SystemClock())
        return AuthorityRoutes(context, lambda: certificates.renew(lambda: None))

    monkeypatch.setattr(wiring, "AuthorityRoutes", routes)
    own = issued(tmp_path)
    (tmp_path / "ca/client.toml").touch()
    copy = own | {"data_dir": shutil.copytree(own["data_dir"], str(tmp_path / "copy"))}
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(started(tmp_path, **each)) for each in (own, copy)]


@pytest.fixture
async def call(servers, tmp_path):
    """A command on the first server, which always has the first CA."""

    def connect(addresses):
        tls = TlsOptions(ca_file=str(tmp_path / "ca/ca.pem"))
        return RegistryClient(addresses, token=MANAGEMENT, tls=tls, timeout_s=LIMIT_S)

    async with connect([url_of(servers[0])]) as client:
        yield Call(client, Output.TABLE, (), connect)


@pytest.fixture
def members(servers, monkeypatch):
    """Let the command take both servers for members of one cluster."""
    read, urls = rotation._read, dict(zip("ab", map(url_of, servers), strict=True))

    async def as_member(client):
        found = await read(client)
        (name,) = (name for name, url in urls.items() if url == client.last_good)
        return replace(found, node=name, servers=urls)

    monkeypatch.setattr(rotation, "_read", as_member)
    return servers


@asynccontextmanager
async def agent_of(host, server, problems=None):
    settings = host.settings()
    tls = server_tls(settings)
    async with RegistryClient([url_of(server)], token=host.secret(), tls=tls) as client:
        yield Trust(settings, client, problems or Problems()), client


async def joined(server):
    word, host = await server.invite(), server.host()
    await join.join(host, word, LIMIT_S)
    return word, host


async def test_a_rotation_that_is_cut_off_after_each_change_resumes(members, call, monkeypatch):
    before, connected = stored(members[0]), rotation._connected

    @asynccontextmanager
    async def cut_off(*args):
        seen = list(map(stored, members))
        async with connected(*args) as client:
            yield client
            if seen != list(map(stored, members)):
                raise Unreachable("cut off")

    with monkeypatch.context() as patch:
        patch.setattr(rotation, "_connected", cut_off)
        for _ in range(2 * STEPS - 1):
            assert (await call.client.request("GET", HISTORY_PATH)).body == b""
            with pytest.raises(Conflict, match=r"does not answer.*raft remove"):
                await rotation.rotate(call)
            for one, other in itertools.permutations(map(stored, members)):
                assert signing_certificate(pairs(one)[1]) in other["raft-ca.pem"]
    assert not await rotation.rotate(call)
    after = stored(members[0])
    assert (stored(members[1]), rotation_of(after).step) == (after, STEPS)
    assert not any(before[name] in after[name] for name in before)


async def test_two_commands_at_once_agree_and_no_key_is_logged(members, call):
    with capture_logs() as logs:
        await asyncio.gather(rotation.rotate(call), rotation.rotate(call))
    first, second = map(stored, members)
    assert (first, rotation_of(first).step) == (second, STEPS)
    key = first["ca-key.pem"].splitlines()[2]
    assert key not in str(logs).encode() + b"".join(members[0].api.machine.snapshot())


async def test_an_agent_follows_and_then_refuses_a_server_with_the_old_key(servers, call):
    server, stale = servers
    word, host = await joined(server)
    await rotation.rotate(call)
    await rotation.rotate(call)
    assert rotation.lagging(await rotation.read_servers(call)) == {"h1": False}
    async with agent_of(host, server) as (trust, _):
        assert (await trust.follow(), await trust.follow()) == (True, False)
    assert rotation.lagging(await rotation.read_servers(call)) == {}
    async with agent_of(host, stale) as (_, client):
        with pytest.raises(TlsFailed):
            await client.request("GET", HISTORY_PATH, repeat_s=0.0)
    configured = host.layout.config / "ca.pem"
    word = replace(word, addresses=(url_of(stale).removeprefix("https://"),))
    inviter = Inviter(word, LIMIT_S, current_ca(configured, host.layout.data))
    with pytest.raises(NotVerified):
        await inviter.ask("h1", host.secret(), dry_run=True)
    configured.write_bytes(new_authority()["ca.pem"])
    assert current_ca(configured, host.layout.data) == configured


async def test_an_agent_that_cant_keep_the_new_ca_reports_it(servers, call):
    (_, host), problems = await joined(servers[0]), Problems()
    await rotation.rotate(call)
    async with agent_of(host, servers[0], problems) as (trust, _):
        host.layout.data.touch()
        assert not await trust.follow()
        assert [each.code for each in problems.all()] == ["ca_not_followed"]
        host.layout.data.unlink()
        assert (await trust.follow(), problems.all()) == (True, [])


async def test_an_agent_needs_cryptography_only_for_a_new_ca(servers, call, monkeypatch):
    _, host = await joined(servers[0])
    problems = Problems()

    async def problems_without_it():
        with monkeypatch.context() as patch:
            patch.setitem(sys.modules, "raftreg.tls.succession", None)
            assert not await trust.follow()
        return [each.code for each in problems.all()]

    async with agent_of(host, servers[0], problems) as (trust, _):
        assert await problems_without_it() == []
        await rotation.rotate(call)
        assert await problems_without_it() == ["ca_not_followed"]
        assert await trust.follow()
        assert await problems_without_it() == []


async def test_old_and_new_invitations_work_on_old_and_new_hosts(servers, call):
    server = servers[0]
    old, absent = await joined(server)
    await rotation.rotate(call)
    new, later = await server.invite(), server.host("h2")
    assert new.ca_sha256 != old.ca_sha256
    assert await join.join(later, old, LIMIT_S)
    trusted = (later.layout.config / "ca.pem").read_bytes()
    assert fingerprints(trusted) == [new.ca_sha256.hex()[:8]]
    for host, word in itertools.product((absent, later), (old, new)):
        assert not await join.join(host, word, LIMIT_S)


async def test_a_new_server_gets_the_new_cas_and_no_rotation_passes_it_by(servers, call):
    await rotation.rotate(call)
    host = servers[0].host("s2", Role.SERVER)
    await join.join(host, await servers[0].invite(Server=True), LIMIT_S)
    assert read_authority(str(host.layout.config)) == stored(servers[0])
    with pytest.raises(Conflict, match="sudo raftreg forget s2"):
        await rotation.rotate(call)


async def test_a_backup_restores_the_new_cas_also_beside_the_old_files(
    servers, call, tmp_path, monkeypatch
):
    async def find_servers(*_, **__):
        return Found(majority=[], refusing=[])

    monkeypatch.setattr("raftreg_cli.processes.recovery.find_servers", find_servers)
    await rotation.rotate(call)
    backup, new = tmp_path / "backup.snap", first_server(tmp_path / "new")
    backup.write_bytes((await call.client.request("GET", "/v1/snapshot")).body)
    await found.found(new, backup)
    old = ServerSettings(
        data_dir=str(tmp_path / "empty"), authority_dir=str(tmp_path / "ca"), restore=str(backup)
    )
    await restore_once(old)
    for settings in (new.settings(), old):
        files = read_authority(settings.authority_dir, settings.data_dir)
        assert files == stored(servers[0])
        assert rotation_of(files).chain in read_pem(Path(settings.tls.cert_file))


async def test_servers_that_were_set_up_by_hand_refuse(servers, call, tmp_path):
    (tmp_path / "ca/client.toml").unlink()
    with pytest.raises(Conflict, match="A CA of your own"):
        await rotation.rotate(call)
    assert rotation_of(stored(servers[0])).step == 0


async def test_a_host_gets_no_key_and_unusable_files_are_refused(servers, call):
    _, host = await joined(servers[0])
    files = advanced(stored(servers[0]), new_authority())
    async with agent_of(host, servers[0]) as (_, client):
        for line in (
            ("GET", AUTHORITY_PATH),
            ("PUT", AUTHORITY_PATH),
            ("GET", f"{HISTORY_PATH}/h2"),
        ):
            with pytest.raises(Forbidden):
                await client.request(*line)
    for name in (*files, "other"):
        with pytest.raises(InvalidRequest):
            await call.client.request("PUT", AUTHORITY_PATH, json=files | {name: b"x"})


async def test_a_strict_client_with_the_oldest_ca_verifies_the_servers_name(servers, call):
    settings = servers[0].api.server.context.settings
    context = ssl.create_default_context(cafile=Path(settings.authority_dir, "ca.pem"))  # noqa: TID251
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    for _ in range(FORMER_MAX):
        await rotation.rotate(call)
    _, writer = await asyncio.open_connection(
        "127.0.0.1", settings.https_port, ssl=context, server_hostname="s1"
    )
    issuer = str(writer.get_extra_info("peercert")["issuer"])
    writer.close()
    await writer.wait_closed()
    assert issuer != str(context.get_ca_certs()[0]["subject"])


def test_trust_moves_only_forward_and_other_cas_stay():
    steps = [new_authority()]
    for _ in range(2 * STEPS):
        steps.append(advanced(steps[-1], new_authority()))
    first, _, last = (each["ca.pem"] for each in steps[::STEPS])
    _, stale, present = (rotation_of(each).history + each["ca.pem"] for each in steps[::STEPS])
    other = new_authority()["ca.pem"]
    assert fingerprints(followed(first + other, present)) == fingerprints(other + last)
    for offered in (stale, present, other, b"", b"garbage"):
        assert followed(last, offered) == last


async def test_a_file_that_has_lost_the_servers_ca_is_a_problem_before_a_restart(servers):
    _, host = await joined(servers[0])
    path, settings = host.layout.config / "ca.pem", host.settings()
    right = path.read_bytes()
    changed = ChangedTls(settings, lambda: [url_of(servers[0])], lambda: 0.0)
    for pem, count in ((right, 0), (trustme.CA().cert_pem.bytes(), 1), (right, 0)):
        path.write_bytes(pem)
        certificate_files(settings).reload()
        await changed.look()
        assert [str(path) in each.fact for each in changed.problems()] == [True] * count
