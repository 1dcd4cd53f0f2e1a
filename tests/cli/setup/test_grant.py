"""A joined host gives tokens to its users."""

import errno
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftreg.client.access.client_file import user_name
from raftreg.errors import ConfigurationError, Forbidden
from raftreg_cli.setup import join
from raftreg_cli.setup.grant import Grants
from tests.server.access_rig import by
from tests.support.waiting import LIMIT_S

USER = user_name()


@pytest.fixture
async def grants(cluster):
    host = cluster.host()
    await join.join(host, await cluster.invite(Services=["web", "shop-*"]), LIMIT_S)
    async with host.client([cluster.api.url]) as client:
        yield Grants(client, "h1", host.layout.config / "tokens")


def secret_of(grants):
    return (grants.directory / USER).read_text().strip()


async def test_a_host_grants_only_what_its_invitation_allows(grants):
    for name in ("db", "consul"):
        with pytest.raises(Forbidden, match=f"does not allow the service .{name}"):
            await grants.write(USER, ["web", name])
    assert await grants.all() == []
    assert (await grants.write(USER, ["web", "shop-a"])).keys == ("app/shop-a/", "app/web/")
    assert not (grants.directory / USER).stat().st_mode & 0o077


async def test_a_valid_secret_stays_and_a_revoked_one_never_returns(cluster, grants):
    await grants.write(USER, ["web"])
    first = secret_of(grants)
    await grants.write(USER, ["web", "shop-a"])
    assert await cluster.api.json("PUT", "/v1/kv/app/shop-a/k", **by(first))
    await grants.delete(USER)
    for content in (first, "damaged\nfile"):
        (grants.directory / USER).write_text(content)
        await grants.write(USER, ["web"])
        assert (await cluster.api.ask("PUT", "/v1/kv/app/web/k", **by(first)))[0] == 403
        assert await cluster.api.json("PUT", "/v1/kv/app/web/k", **by(secret_of(grants)))


async def test_a_secret_that_cannot_be_read_is_not_replaced(cluster, grants, monkeypatch):
    await grants.write(USER, ["web"])
    first = secret_of(grants)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        with pytest.raises(ConfigurationError, match="Input/output error"):
            await grants.write(USER, ["web"])
    assert await cluster.api.json("PUT", "/v1/kv/app/web/k", **by(first))


async def test_without_root_nothing_is_granted(grants, monkeypatch):
    monkeypatch.setattr("os.fchown", Mock(side_effect=PermissionError))
    with pytest.raises(ConfigurationError, match="use sudo"):
        await grants.write(USER, ["web"])
    assert (await grants.all(), list(grants.directory.iterdir())) == ([], [])


async def test_neither_a_user_nor_another_host_grants(cluster, grants):
    await grants.write(USER, ["web"])
    other = cluster.host("h2")
    await join.join(other, await cluster.invite(), LIMIT_S)
    body = {"User": "u", "Services": ["web"], "Token": "a" * 32}
    for secret in (secret_of(grants), other.secret(), ""):
        for method, end in (("PUT", ""), ("GET", ""), ("DELETE", f"/{USER}")):
            path = f"/v1/acl/hosts/h1/grants{end}"
            sent = {"json": body} if method == "PUT" else {}
            assert (await cluster.api.ask(method, path, **sent, **by(secret)))[0] == 403
