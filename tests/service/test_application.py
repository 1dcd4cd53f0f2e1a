"""The health endpoint in each framework, and what the registrar sends to the agent."""

from __future__ import annotations

import asyncio
import logging
from contextlib import asynccontextmanager

import django.conf
import flask
import httpx
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from fastapi import FastAPI
from starlette.applications import Starlette
from starlette.middleware.trustedhost import TrustedHostMiddleware

from raftreg.client import RegistryClient, sync
from raftreg.errors import InvalidRequest
from raftreg.model import Status
from raftreg.service import register, registrar
from tests.agent.mesh import running, servers, settings_for
from tests.support.waiting import until

PATH = "/_raftreg/health/shop"


@pytest.fixture
def registrars(monkeypatch):
    """Registrars that were made; a test makes their steps instead of a thread."""
    made = []
    monkeypatch.setattr(registrar.Registrar, "start", lambda self: made.append(self))  # noqa: PLW0108
    return made


def guarded(kind, health):
    """Return a registered application whose own middleware refuses all requests."""
    if kind in {"fastapi", "starlette"}:
        app = register((FastAPI if kind == "fastapi" else Starlette)(), "shop", health=health)
        app.add_middleware(TrustedHostMiddleware, allowed_hosts=["shop.example"])
    elif kind == "flask":
        app = register(
            flask.Flask("shop"), "shop", health=lambda: flask.current_app.name and health()
        )
        app.before_request(lambda: ("no", 400))
    elif kind == "aiohttp":

        @web.middleware
        async def refuses(request, handler):
            return web.Response(status=400)

        app = register(web.Application(middlewares=[refuses]), "shop", health=health)
    else:
        if not django.conf.settings.configured:
            common = "django.middleware.common.CommonMiddleware"
            django.conf.settings.configure(
                MIDDLEWARE=[common], ROOT_URLCONF=__name__, LOGGING_CONFIG=None
            )
        make = get_asgi_application if kind == "django-asgi" else get_wsgi_application
        app = register(make(), "shop", health=health)
    return app


urlpatterns = []


@asynccontextmanager
async def getter(kind, app):
    if kind == "aiohttp":
        async with (
            TestServer(app) as server,
            httpx.AsyncClient(base_url=str(server.make_url("")), trust_env=False) as http,
        ):
            yield http.get
    elif kind in {"flask", "django-wsgi"}:
        with httpx.Client(transport=httpx.WSGITransport(app), base_url="http://h") as http:
            yield lambda path: asyncio.to_thread(http.get, path)
    else:
        async with httpx.AsyncClient(
            transport=httpx.ASGITransport(app), base_url="http://h"
        ) as http:
            yield http.get


async def later():
    return Status.WARNING


def fails():
    raise ConnectionError("postgres://user:secret@db")


@pytest.mark.parametrize(
    "kind", ["fastapi", "starlette", "flask", "aiohttp", "django-asgi", "django-wsgi"]
)
@pytest.mark.usefixtures("registrars")
async def test_the_endpoint_answers_before_all_middleware(kind, caplog):
    functions = [lambda: True]
    async with getter(kind, guarded(kind, lambda: functions[-1]())) as get:  # noqa: PLW0108
        assert (await get("/")).status_code == 400
        for function, status in ((later, 429), (lambda: False, 503), (fails, 503), (fails, 503)):
            functions.append(function)
            response = await get(PATH)
            assert response.status_code == status
        functions.append(lambda: True)
        assert (await get(PATH)).text == "passing"
    assert "ConnectionError" in response.text
    assert "secret" not in response.text
    assert [each.name for each in caplog.records].count("raftreg.service") == 1


@pytest.mark.parametrize(
    "wrong", [{"tags": "v1"}, {"meta": {"version": 2}}, {"port": "80"}, {"health": True}]
)
def test_a_wrong_argument_is_refused(wrong, registrars):
    with pytest.raises(InvalidRequest, match=next(iter(wrong))):
        register(FastAPI(), "shop", **wrong)
    assert not registrars


async def test_an_instance_lives_as_long_as_its_port(registrars):
    async with (
        servers() as (server,),
        running(settings_for(server)) as agent,
        RegistryClient(agent.http_address) as client,
    ):
        blocking = sync.RegistryClient(agent.http_address)
        options = {"meta": {"version": "2"}, "registry": blocking}
        app = register(web.Application(), "shop", **options)
        register(web.Application(), "shop", **options | {"meta": {"version": "3"}})
        serving, only_imported = (each._keep_registered for each in registrars)
        assert not await asyncio.to_thread(serving, 0)

        async with TestServer(web.Application()), TestServer(app) as site:
            assert not await asyncio.to_thread(only_imported, 0)
            assert await asyncio.to_thread(serving, 0)
            (instance,) = (await client.agent.services()).values()
            assert (instance.id, instance.port) == (f"shop-{site.port}", site.port)
            assert (instance.address, instance.meta) == ("127.0.0.1", {"version": "2"})

            await client.agent.deregister_service(instance.id)
            assert await asyncio.to_thread(serving, 0)

            async def is_passing():
                return (await client.agent.service_health(instance.id)).text == "passing"

            await until("passing checks", is_passing)

        async def is_gone():
            return not await client.agent.services()

        await until("the end of the instance", is_gone)
        await asyncio.to_thread(blocking.close)


def test_an_application_without_a_port_says_so(registrars, caplog):
    app = register(flask.Flask("shop"), "shop", port=1)
    registrars[0]._keep_registered(60)
    assert not caplog.records
    app.test_client().get("/")
    for _ in range(2):
        registrars[0]._keep_registered(60)
    ((_, level, text),) = caplog.record_tuples
    assert level == logging.WARNING
    assert "port=" in text


def test_tests_register_only_with_a_registry_that_they_name(monkeypatch):
    assert registrar._is_test_without_registry()
    monkeypatch.setenv("RAFTREG_HTTP_ADDR", "127.0.0.1:1")
    assert not registrar._is_test_without_registry()
