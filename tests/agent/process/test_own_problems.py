"""Files, limits, certificates and tokens of a running process."""

import os
from functools import partial
from random import Random
from unittest.mock import Mock

import pytest
import trustme

from raftreg.config import AgentSettings, HttpLimits, load
from raftreg.config.descriptors import descriptor_limit
from raftreg.core.access.host_tokens import lookup_secret
from raftreg.core.access.records import AclSettings, AclToken, Mode, hash_secret
from raftreg.core.access.table import AclTable
from raftreg.errors import ConfigurationError
from raftreg.http.fastpath.limits import ConnectionLimits
from raftreg.runtime.clock import ManualClock
from raftreg.tls.reloading import CertificateFiles
from raftreg_agent.access.decisions import new_lookup_token
from raftreg_agent.access.problems import HeldTokens
from raftreg_agent.access.tokens import TokenKind
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import Context
from raftreg_agent.process.limits import ProcessLimits, count_open_files
from raftreg_agent.process.reloading import SettingsReloader

DAY_S = 86_400


@pytest.fixture
async def local(tmp_path):
    (tmp_path / "services").mkdir()
    (tmp_path / "services/web.json").write_text('{"service": {"name": "web"}}')
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
    file = tmp_path / "agent.toml"
    file.write_text(
        f'bind = "127.0.0.1"\njoin = ["127.0.0.1"]\ndata_dir = "{tmp_path}/data"\n'
        f'config_dir = "{tmp_path}/services"\n[tls]\nca_file = "{tmp_path}/ca.pem"\n'
    )
    read = partial(load, AgentSettings, flags={}, env={}, file=file)
    agent = LocalAgent(Context(read(), ManualClock(), Random(1)), Uplink(Mock()))
    agent.follow(SettingsReloader(read(), read, file))
    assert not await _problems(agent)
    yield agent
    await agent.stop()


async def _problems(local, looks=3):
    for _ in range(looks):
        local._clock.advance(10)
        await local.watch.start_files.look(local._reload.reloader)
        found = local.problems.all()
    return found


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("agent.toml", "nod = 1"),
        ("agent.toml", ""),
        ("ca.pem", "x"),
        ("ca.pem", ""),
        ("services/web.json", "{"),
        ("data/node-id", ""),
    ],
)
async def test_a_damaged_or_missing_file_is_named_until_it_is_back(local, tmp_path, name, text):
    path = tmp_path / name
    moved = path.rename(tmp_path / "moved")
    if text:
        path.write_text(text)
    assert not await _problems(local, 1)
    (found,) = await _problems(local)
    assert str(path) in found.fact
    moved.replace(path)
    assert not await _problems(local, 1)


async def test_valid_files_that_lose_a_service_or_the_identity_are_a_warning(local, tmp_path):
    await local.reload()
    (tmp_path / "services/web.json").unlink()
    assert "drops web" in (await _problems(local))[0].fact
    await local.reload()
    assert not await _problems(local, 1)
    file = tmp_path / "agent.toml"
    file.write_text('datacenter = "prod"\n' + file.read_text())
    assert "another datacenter" in (await _problems(local))[0].fact


async def test_a_refused_reload_is_not_repeated(local, tmp_path):
    (tmp_path / "agent.toml").write_text("nod = 1")
    with pytest.raises(ConfigurationError):
        await local.reload()
    assert [each.code for each in await _problems(local)] == ["reload_refused"]


async def test_a_pipe_is_not_read_again(local, tmp_path):
    (tmp_path / "ca.pem").unlink()
    os.mkfifo(tmp_path / "ca.pem")
    assert not await _problems(local)


async def test_the_ca_of_an_agent_without_a_certificate_expires(local):
    files = CertificateFiles(local.settings.tls, (), local._clock)
    local._clock.advance(2000 * 365 * DAY_S)
    assert f"CA in {local.settings.tls.ca_file} expired on" in files.problems()[0].fact


async def test_a_default_token_warns_and_then_is_a_problem(local):
    table, now_ms = AclTable(), int(local.wall() * 1000)
    table.put_settings(AclSettings(mode=Mode.ENFORCE))
    for kind, ends_ms in ((TokenKind.AGENT, 0), (TokenKind.DEFAULT, now_ms + 40 * DAY_S * 1000)):
        await local.tokens.put(kind, kind.name)
        table.put_token(
            AclToken(
                accessor=kind.value,
                secret_hash=hash_secret(kind.name),
                created_ms=now_ms,
                expires_ms=ends_ms,
            )
        )
    local.problems.add_source(HeldTokens(local, lambda: table).problems)
    for days, codes in ((29, []), (2, ["token_expiry"]), (10, ["default_token_refused"])):
        local._clock.advance(days * DAY_S)
        assert [each.code for each in await _problems(local)] == codes


async def test_a_joined_host_is_told_to_replace_its_lookup_token_by_an_equal_one(local):
    assert "builtin/dns`" in new_lookup_token(local.tokens)
    await local.tokens.put(TokenKind.AGENT, "own")
    await local.tokens.put(TokenKind.DEFAULT, lookup_secret("own"))
    assert f"builtin/host-lookup:{local.node.name}`" in new_lookup_token(local.tokens)


def test_limits_are_reported_when_they_stay_near():
    clock, connections = ManualClock(), ConnectionLimits(HttpLimits(connections_max=8), 1024)
    limits = ProcessLimits(clock.monotonic)
    limits.sources.append(lambda: [connections.usage()])
    while not connections.admit("127.0.0.1"):
        pass
    for _ in range(3):
        assert not list(limits.problems())
        clock.advance(10)
        limits.observe(descriptor_limit() * 9 // 10)
    found = {each.part: each.warning for each in limits.problems()}
    assert found == {"open files": True, "connections from one address": False}
    limits.observe(count_open_files())
    assert [each.part for each in limits.problems()] == ["connections from one address"]


async def test_a_read_only_file_system_is_named(local, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "statvfs", lambda _: Mock(f_flag=os.ST_RDONLY))
        patch.setattr(os, "access", lambda *_: False)
        (found,) = await _problems(local)
    assert "mounted read-only" in found.fact
    assert not await _problems(local, 1)
