"""The right to rotate a token, and the clients that follow its file. `tests/e2e` adds load."""

import asyncio
from contextlib import aclosing
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest

from raftreg.client import RegistryClient
from raftreg.client.access.defaults import Target
from raftreg.client.access.tokens import TokenFile, is_half_rotated, successor_of
from raftreg.client.tls import TlsOptions
from raftreg.core.access.host_tokens import accessors_of, grant_accessor, lookup_secret
from raftreg.errors import ConfigurationError, Conflict, Forbidden, NotFound, UnknownOutcome
from raftreg.runtime.clock import new_id
from raftreg_cli.setup import join, rotate
from tests.cli.setup.test_grant import USER, grants, secret_of  # noqa: F401 - a fixture
from tests.server.access_rig import MANAGEMENT, by, token
from tests.support.waiting import LIMIT_S, eventually

# ruff: noqa: F811 - the imported fixture


@pytest.fixture(autouse=True)
def no_agent(monkeypatch):
    monkeypatch.setattr(rotate, "hand_over_tokens", AsyncMock())


def following(cluster, file):
    """Return a client whose token is in a file that may be missing, like that of a grant."""
    source = TokenFile(lambda: str(file) if file.exists() else "")
    return RegistryClient(Target([cluster.api.url], TlsOptions(enabled=False), source))


async def status(cluster, secret, accessor="self", new=None, grace_s=600):
    body = {"SecretID": new or new_id(), "GraceSeconds": grace_s}
    path = f"/v1/acl/token/{accessor}/rotate"
    return (await cluster.api.ask("PUT", path, json=body, **by(secret)))[0]


async def is_valid(cluster, secret):
    return (await cluster.api.ask("GET", "/v1/acl/token/self", **by(secret)))[0] == 200


async def test_only_its_holder_or_host_rotates_a_token(cluster, grants):
    await grants.write(USER, ["web"])
    other, host = cluster.host("h2"), grants.client.present_token()
    await join.join(other, await cluster.invite(), LIMIT_S)
    by_hand, granted = await token(cluster.api, 'acl = "read"'), grant_accessor("h1", USER)
    for secret in (other.secret(), lookup_secret(host), by_hand, ""):
        for accessor in (*accessors_of("h1"), granted, new_id()):
            assert await status(cluster, secret, accessor) == 403
    for secret in (lookup_secret(host), by_hand, ""):
        assert await status(cluster, secret) == 403
    assert await status(cluster, secret_of(grants), accessors_of("h1")[0]) == 403
    for accessor in (*accessors_of("h1"), granted):
        assert await status(cluster, MANAGEMENT, accessor) == 400
    assert await status(cluster, host, new="short") == 400
    assert await status(cluster, host, grace_s=86_401) == 400
    assert await status(cluster, secret_of(grants)) == await status(cluster, host, granted) == 200


async def test_a_former_secret_works_but_changes_no_access_control(cluster, grants):
    old, new = grants.client.present_token(), new_id()
    assert await status(cluster, old, new=new) == 200
    assert await cluster.api.json("PUT", "/v1/kv/app/web/k", **by(old))
    assert await status(cluster, old) == await status(cluster, old, new=new) == 403
    assert new not in str(await cluster.api.json("GET", "/v1/acl/token/self", **by(old)))
    with pytest.raises(Forbidden, match="was rotated"):
        await grants.write(USER, ["web"])
    assert await status(cluster, MANAGEMENT) == 200
    assert (await cluster.api.ask("PUT", "/v1/snapshot", **by(MANAGEMENT)))[0] == 403


async def test_the_end_of_a_grace_period_ends_blocking_queries(cluster, grants):
    await status(cluster, old := grants.client.present_token(), grace_s=0.5)
    path = f"/v1/kv/app/web/k?index={cluster.api.machine.state.index}&wait=10m"
    async with asyncio.timeout(LIMIT_S):
        assert (await cluster.api.ask("GET", path, **by(old)))[0] == 403
    tokens = cluster.api.machine.state.acl.tokens
    await eventually(lambda: not any(row.former for row in tokens.values()))


async def test_prepared_queries_follow_and_a_restore_does_not_revive(cluster):
    old, new = await token(cluster.api, 'service_prefix "" { policy = "read" }'), new_id()
    async with RegistryClient([cluster.api.url], token=MANAGEMENT) as client:
        query = {"Name": "q", "Token": old, "Service": {"Service": "web"}}
        await client.request("POST", "/v1/query", json=query)
        saved = (await client.request("GET", "/v1/snapshot")).body
        await client.acl.rotate_token((await client.acl.own_token(old))["AccessorID"], new, 0)
        await client.request("GET", "/v1/query/q/execute")
        await client.request("PUT", "/v1/snapshot", data=saved, params={"keep-tokens": ""})
    assert (await is_valid(cluster, old), await is_valid(cluster, new)) == (False, True)


async def test_a_second_run_finishes_a_killed_one(cluster, grants, monkeypatch):
    file = grants.directory.parent / "host-token"
    file.chmod(0o640)
    old = file.read_text().strip()

    async def killed(send, *arguments):
        await send(*arguments)
        raise UnknownOutcome("no response")

    async with following(cluster, file) as client:
        with monkeypatch.context() as patch:
            patch.setattr(client.acl, "rotate_token", partial(killed, client.acl.rotate_token))
            with pytest.raises(UnknownOutcome):
                await rotate.rotate(client, None, 0)
        (pending,) = file.parent.glob(".*.new")
        new = pending.read_text().strip()
        assert await is_valid(cluster, new)
        await rotate.rotate(client, None, 0)
    assert (file.read_text().strip(), file.stat().st_mode & 0o777) == (new, 0o640)
    assert (file.parent / "lookup-token").read_text().strip() == lookup_secret(new)
    assert not pending.exists()
    assert not await is_valid(cluster, old)
    assert not await is_valid(cluster, lookup_secret(old))


@pytest.mark.parametrize(("grace_s", "kept_s"), [(30, 86_400), (0, 30)])
async def test_a_killed_run_ends_only_a_leaked_secret(cluster, grants, grace_s, kept_s):
    def left_s():
        former = cluster.api.machine.state.acl.tokens[accessors_of("h1")[0]].former
        return former.until_ms / 1000 - client.clock.wall() if former else 0

    async with following(cluster, grants.directory.parent / "host-token") as client:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(rotate, "_write_like", partial(write_only_new, rotate._write_like))
            with pytest.raises(SystemExit):
                await rotate.rotate(client, None, grace_s)
        assert kept_s / 2 < left_s() <= kept_s
        await rotate.rotate(client, None, grace_s)
        assert left_s() <= grace_s


def write_only_new(write, path, *rest):
    if path.suffix != ".new":
        raise SystemExit
    write(path, *rest)


async def test_a_rotation_that_would_lose_the_secret_is_refused(cluster, grants, monkeypatch):
    file = grants.directory.parent / "host-token"
    await grants.write(USER, ["web"])
    with pytest.raises(ConfigurationError, match="is in no file"):
        await rotate.rotate(grants.client, None, 0)
    async with following(cluster, file) as client:
        with pytest.raises(NotFound, match="has no grant"):
            await rotate.rotate(client, "../host-token", 0)
        (file.parent / "data").mkdir()
        (file.parent / "data/tokens.json").write_text(f'{{"agent": "{client.present_token()}"}}')
        with pytest.raises(Conflict, match="has the old secret"):
            await rotate.rotate(client, None, 0)
    monkeypatch.setattr("os.access", Mock(return_value=False))
    async with following(cluster, grants.directory / USER) as client:
        with pytest.raises(ConfigurationError, match=f"sudo raftreg token rotate --user {USER}"):
            await rotate.rotate(client, None, 0)
    assert not list(file.parent.rglob("*.new"))


async def test_a_refused_rotation_does_not_count_as_interrupted(cluster, tmp_path):
    file = tmp_path / "person" / "token"
    file.parent.mkdir()
    file.write_text(new_id())
    async with following(cluster, file) as client:
        with pytest.raises(Forbidden):
            await rotate.rotate(client, None, 0)
        assert not is_half_rotated(file)
        successor_of(file).write_text(new_id())  # may be the only copy for another cluster
        with pytest.raises(Forbidden):
            await rotate.rotate(client, None, 0)
        assert is_half_rotated(file)


async def test_another_grant_keeps_the_secret_and_its_grace_period(cluster, grants):
    await grants.write(USER, ["web"])
    old = secret_of(grants)
    async with following(cluster, grants.directory.parent / "host-token") as client:
        await rotate.rotate(client, USER, 600)
    new = secret_of(grants)
    await grants.write(USER, ["web", "shop-a"])
    assert secret_of(grants) == new != old
    assert await is_valid(cluster, old)


@pytest.mark.parametrize("kind", ["watch_tree", "watch_deltas"])
@pytest.mark.parametrize("change", ["revoke", "replace"])
async def test_a_watch_goes_on_with_the_next_token(cluster, grants, kind, change):
    await grants.write(USER, ["web"])
    seen, prefix = [], "app/web/" if change == "revoke" else "app/db/"

    async def watch(client):
        async with aclosing(getattr(client.kv, kind)(prefix)) as changes:
            async for each in changes:
                seen.append(str(each))  # noqa: PERF401 - the watch never ends

    file = grants.directory / USER
    async with following(cluster, file) as client, asyncio.TaskGroup() as group:
        task = group.create_task(watch(client))
        await eventually(lambda: seen)
        if change == "revoke":
            client.pause = AsyncMock(side_effect=client.pause)
            await grants.delete(USER)
            await eventually(lambda: client.pause.call_count > 1)
            assert client.present_token()
            await grants.write(USER, ["web"])
        else:  # the old token stays valid, and sees nothing
            file.write_text(await token(cluster.api, 'key_prefix "" { policy = "read" }'))
        await cluster.api.json("PUT", f"/v1/kv/{prefix}color", **by(MANAGEMENT))
        await eventually(lambda: "color" in seen[-1])
        task.cancel()
