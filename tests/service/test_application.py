"""The health endpoint in each framework, and what the registrar sends to the agent."""

import asyncio
import logging
import socket
from contextlib import asynccontextmanager

import django.conf
import flask
import httpx
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.test import override_settings
from fastapi import FastAPI
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.httpsredirect import HTTPSRedirectMiddleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from urllib3.util.connection import HAS_IPV6

from raftreg.client import RegistryClient, sync
from raftreg.errors import InvalidRequest
from raftreg.model import Status
from raftreg.service import register, registrar
from raftreg.service.listeners import Listener
from raftreg_agent.registration import addresses
from tests.agent.servers_rig import running, servers, settings_for
from tests.support.tools import unable
from tests.support.waiting import until

PATH = "/_raftreg/health/shop"


@pytest.fixture
def registrars(monkeypatch):
    """Registrars that were made; a test makes their steps instead of a thread."""
    made = []
    monkeypatch.setattr(registrar.Registrar, "start", lambda self: made.append(self))  # noqa: PLW0108
    return made


def configure_django():
    if not django.conf.settings.configured:
        names = ("security.SecurityMiddleware", "common.CommonMiddleware")
        django.conf.settings.configure(
            MIDDLEWARE=[f"django.middleware.{each}" for each in names],
            ROOT_URLCONF=__name__,
            LOGGING_CONFIG=None,
        )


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
        configure_django()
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


def test_an_application_without_a_port_says_so(registrars, caplog, monkeypatch):
    register(flask.Flask("shop"), "shop", port=1)
    monkeypatch.setattr(registrar, "_start_thread", lambda run: None)
    registrars[0]._keep_registered(60)
    assert not caplog.records
    registrars[0]._requested()
    for _ in range(2):
        registrars[0]._keep_registered(60)
    ((_, level, text),) = caplog.record_tuples
    assert level == logging.WARNING
    assert "port=" in text


def test_tests_register_only_with_a_registry_that_they_name(monkeypatch):
    assert registrar._is_test_without_registry()
    monkeypatch.setenv("RAFTREG_HTTP_ADDR", "127.0.0.1:1")
    assert not registrar._is_test_without_registry()


@pytest.mark.parametrize(
    ("host", "bind", "address", "status", "remedy"),
    [
        ("127.0.0.2", "0.0.0.0", "", "passing", ""),
        ("::1", "::", "", "passing", ""),
        ("127.0.0.2", "::", "", "critical", "bind the server to 0.0.0.0"),
        ("::1", "0.0.0.0", "", "critical", "bind the server to ::"),
        ("203.0.113.1", "127.0.0.1", "", "critical passing", "other hosts can't reach 127.0.0.1"),
        ("203.0.113.1", "127.0.0.1", "127.0.0.1", "passing", ""),
        ("127.0.0.1", "127.0.0.1", "127.0.0.2", "critical", "address= and port="),
    ],
)
async def test_an_address_that_callers_cannot_reach_is_reported(
    host, bind, address, status, remedy, registrars, caplog, monkeypatch
):
    monkeypatch.setattr(addresses, "source_address", lambda _: "127.0.0.2")  # behind NAT
    if ":" in host + bind and not HAS_IPV6:
        unable("IPv6")
    async with (
        servers() as (server,),
        running(settings_for(server, advertise=host)) as agent,
        RegistryClient(agent.http_address) as client,
    ):
        blocking = sync.RegistryClient(agent.http_address)
        app = register(web.Application(), "shop", address=address, registry=blocking)
        listener = socket.create_server(
            (bind, 0), family=socket.AF_INET6 if ":" in bind else socket.AF_INET
        )

        async def statuses():
            checks = (await client.agent.checks()).values()
            return all(each.output for each in checks) and {each.status.value for each in checks}

        async with TestServer(app, socket_factory=lambda *_: listener):
            await until("the port", lambda: asyncio.to_thread(registrars[0]._keep_registered, 0))
            assert await until("results of the checks", statuses) == {*status.split()}
            await asyncio.to_thread(registrars[0]._keep_registered, 0)
        await asyncio.to_thread(blocking.close)
    warnings = [each.message for each in caplog.records if "calls may fail" in each.message]
    assert [remedy in each for each in warnings] == ([True] if remedy else [])


@pytest.mark.parametrize(
    ("kind", "hosts", "redirects", "remedy"),
    [
        ("django", ["shop.example"], False, "ALLOWED_HOSTS"),
        ("django", ["*"], True, "SECURE_SSL_REDIRECT"),
        ("django", [".shop"], False, ""),
        ("flask", ["shop.example"], False, "TRUSTED_HOSTS"),
        ("flask", None, False, ""),
        ("starlette", ["shop.example"], False, "allowed_hosts"),
        ("starlette", ["shop"], True, "HTTPSRedirectMiddleware"),
        ("starlette", ["shop"], False, ""),
    ],
)
async def test_a_setting_is_reported_if_it_refuses_calls(
    kind, hosts, redirects, remedy, registrars
):
    configure_django()
    with override_settings(ALLOWED_HOSTS=hosts or [], SECURE_SSL_REDIRECT=redirects):
        if kind == "django":
            app = get_asgi_application()
        elif kind == "flask":
            app = flask.Flask("shop")
            app.config["TRUSTED_HOSTS"] = hosts
        else:
            app = Starlette(middleware=[Middleware(HTTPSRedirectMiddleware)] * redirects)
            app.add_middleware(TrustedHostMiddleware, allowed_hosts=hosts)
        async with getter(kind, register(app, "shop")) as get:
            assert ((await get("http://shop/")).status_code == 404) == (not remedy)
        found = registrars[0]._obstacles(Listener("127.0.0.1", 1, ""), "")
        assert [remedy in each for each in found] == ([True] if remedy else [])
