"""Invitations and roots that grow old, with TLS and tokens. Remedies run as printed."""

import asyncio
import os
import re
import shlex
import sys
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest

from raftreg.client.api import RegistryClient
from raftreg.core.state import State
from raftreg.model import SERVER_SERVICE
from raftreg.schema.servers import HTTPS_META
from raftreg.server.access.problems import ending_invitations
from raftreg.server.datacenters.expiries import expiring_anchors
from raftreg.server.mesh.certificates import new_root
from raftreg.server.problems.rule import Moment
from raftreg_cli.setup.leave import _invitations_only_to
from tests.server.access_rig import MANAGEMENT, by

DAY_S = 86_400


async def _follow(cluster, remedy):
    (command,) = re.findall(r"`sudo raftreg (.*?)`", remedy)
    env = {
        "RAFTREG_HTTP_ADDR": f"127.0.0.1:{cluster.api.server.port}",
        "RAFTREG_HTTP_TOKEN": MANAGEMENT,
    }
    child = await asyncio.create_subprocess_exec(
        Path(sys.executable).with_name("raftreg"), *shlex.split(command), env=os.environ | env
    )
    assert await child.wait() == 0


async def _listed(cluster, code):
    listed = await cluster.api.json("GET", "/v1/problems", **by(MANAGEMENT))
    return [each for each in listed["Problems"] if each["Code"] == code]


async def _server_at(cluster, url):
    service = {"Service": SERVER_SERVICE, "Meta": {HTTPS_META: url}}
    body = {
        "Node": cluster.api.replica.status().servers[0].name,
        "Address": "127.0.0.1",
        "Service": service,
    }
    await cluster.api.json("PUT", "/v1/catalog/register", json=body, **by(MANAGEMENT))


def _invitations(cluster, days=0):
    api = cluster.api
    now = Moment(api.machine.state, api.clock.wall() + days * DAY_S)
    return list(filter(None, ending_invitations(api.replica.status, now)))


async def test_an_imported_root_warns_and_its_remedy_works_after_its_end(cluster, monkeypatch):
    api, now_s = cluster.api, cluster.api.clock.wall()
    root = new_root("other", now_s=now_s, ttl_s=365 * DAY_S)
    body = {"Config": {"RootCert": root.certificate, "PrivateKey": root.key.value}}
    await api.json("PUT", "/v1/connect/ca/configuration", json=body, **by(MANAGEMENT))
    for days, warnings in ((330, []), (340, [True]), (375, [False])):
        monkeypatch.setattr(api.clock, "wall", lambda days=days: now_s + days * DAY_S)
        found = await _listed(cluster, "mesh_root_expiry")
        assert [each["Warning"] for each in found] == warnings
    await _follow(cluster, found[0]["Remedy"])
    assert not await _listed(cluster, "mesh_root_expiry")


async def test_an_invitation_that_outlives_its_servers_is_named(cluster):
    url = cluster.api.server.context.settings.public_https
    await _server_at(cluster, url)
    await cluster.invite(TTLSeconds=0)
    await cluster.invite(TTLSeconds=0, Addresses=["registry.example:8501"])
    assert not _invitations(cluster)
    async with RegistryClient([f"127.0.0.1:{cluster.api.server.port}"], token=MANAGEMENT) as client:
        (stranded,) = await _invitations_only_to(client, url)
    await _server_at(cluster, "https://127.0.0.2:8501")
    (found,) = _invitations(cluster)
    assert (found.subject, found.warning) == (f"invitation {stranded}", False)
    await _follow(cluster, found.remedy)
    assert not _invitations(cluster)


async def test_an_invitation_in_use_warns_before_its_end(cluster):
    word = await cluster.invite(TTLSeconds=365 * DAY_S)
    assert not _invitations(cluster, 340)
    await _join(cluster, word.secret, "127.0.0.1")
    assert [len(_invitations(cluster, days)) for days in (330, 340, 370)] == [0, 1, 0]


async def _join(cluster, secret, source):
    body = {"Secret": secret.hex(), "Node": "h1", "Token": "0" * 32}
    connector = aiohttp.TCPConnector(local_addr=(source, 0))
    async with aiohttp.ClientSession(connector=connector) as http:
        await http.put(f"http://127.0.0.1:{cluster.api.server.port}/v1/acl/join", json=body)
    return [each.code for each in cluster.api.server.context.own_problems.all()]


async def test_refused_joins_of_two_hosts_are_a_problem_until_one_joins(cluster, monkeypatch):
    monkeypatch.setattr("raftreg.problems.thresholds.LASTING_S", 0.0)
    for _ in range(4):
        assert await _join(cluster, bytes(16), "127.0.0.1") == []
    assert await _join(cluster, bytes(16), "127.0.0.2") == ["joins_failing"]
    assert await _join(cluster, (await cluster.invite()).secret, "127.0.0.2") == []


@pytest.mark.parametrize(("maker", "count"), [("b", 1), ("elsewhere", 2)])
def test_another_datacenter_s_ca_and_imported_root_expire(maker, count):
    state, pem = State(), new_root(maker, now_s=1e9, ttl_s=40 * DAY_S).certificate
    profile = SimpleNamespace(cas=pem, roots=(pem,), trust_domain="b.consul")
    state.datacenters["b"] = SimpleNamespace(name="b", profile=profile)
    for days, warnings in ((0, []), (20, [True]), (41, [False])):
        found = expiring_anchors(Moment(state, 1e9 + days * DAY_S))
        assert [each.warning for each in found if each] == warnings * count
