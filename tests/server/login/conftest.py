"""A server with access control, and an issuer whose responses a test controls."""

import asyncio
from functools import cache

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bench.issuer import RULE, Issuer
from tests.server.access.test_routes import Acl, acl

__all__ = ["acl"]


@cache
def issuer(_name=""):
    return Issuer()


class Platform:
    """Answers each path with its entry of `pages`, while `answers` is set."""

    def __init__(self):
        self.pages = {"/keys": {"keys": [issuer().jwk]}}
        self.requests = self.delay_s = 0
        self.answers = asyncio.Event()
        self.answers.set()

    async def handle(self, request):
        self.requests += 1
        await self.answers.wait()
        await asyncio.sleep(self.delay_s)
        page = self.pages.get(request.path, web.Response(status=404))
        if isinstance(page, web.Response):  # it can be sent only once
            return web.Response(status=page.status, body=page.body, headers=page.headers)
        return web.json_response(page)


@pytest.fixture
async def platform(monkeypatch):
    monkeypatch.setattr("raftreg.server.login.issuer_client.FETCH_S", 60.0)
    monkeypatch.setattr("raftreg.server.login.issuers.PERIOD_S", 3600.0)
    found = Platform()
    async with RawTestServer(found.handle) as server:
        found.url = str(server.make_url(""))
        yield found
        found.answers.set()


async def set_up(acl, rule=None, **config):
    await acl.get("PUT auth-method", issuer().method(**config))
    return await acl.get("PUT binding-rule", RULE | (rule or {}))


async def log_in(acl, jwt=None, **headers):
    """Return status and body of a login without a token."""
    body = {"AuthMethod": "ci", "BearerToken": signed() if jwt is None else jwt}
    return await Acl(acl.api).ask("POST login", body, **headers)


def signed(by="", **claims):
    return issuer(*filter(None, [by])).sign(**{"exp": 2**40} | claims)
