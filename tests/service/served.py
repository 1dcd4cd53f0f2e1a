"""The application that `test_servers.py` runs in servers. `WAY` lists what its import does."""

# ruff: noqa: E402 (gevent patches before the imports)
import os

WAY = os.environ["WAY"].split()
if "patch-first" in WAY:
    from gevent import monkey

    monkey.patch_all()

import _thread
import asyncio
import sys
from pathlib import Path

from raftreg.client.sync import RegistryClient
from raftreg.runtime.clock import pause
from raftreg.service import register

registry = RegistryClient(timeout_s=40)
calls = [lambda: registry.kv.value("word").decode()]
if "mesh" in WAY:
    import httpx
    import requests

    from raftreg.dataplane.client.sync import MeshClient
    from raftreg.service.httpx import MeshTransport
    from raftreg.service.requests import MeshAdapter

    mesh, session = MeshClient("shop"), requests.Session()
    session.mount("http://", MeshAdapter("shop"))
    http = httpx.Client(transport=MeshTransport("shop"), timeout=40)
    calls += [
        lambda: mesh.get("http://echo/", data=b"up").text(),
        lambda: session.post("http://echo/", data=iter([b"u", b"p"])).text,
        lambda: http.post("http://echo/", content=b"up").text,
    ]


def call_all():
    assert {call() for call in calls} == {"up"}
    return str(os.getpid()).encode()


def wsgi(environ, start_response):
    """Respond with the process id; `?N` holds the worker until N workers have such a request."""
    body = call_all()
    assert asyncio._get_running_loop() is None  # or else Django refuses to use its database
    if count := environ["QUERY_STRING"]:
        Path(f"{os.getpid()}.worker").touch()
        while len(list(Path().glob("*.worker"))) < int(count):
            pause(0.1)
    start_response("200 OK", [("content-length", str(len(body)))])
    return [body]


async def asgi(scope, receive, send):
    if scope["type"] == "http":
        body = await asyncio.to_thread(call_all)
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": body})


def make():
    return register(asgi if "asgi" in WAY else wsgi, "shop")


if "factory" not in WAY:
    application = make()
if "no-call" not in WAY:
    call_all()
    next(registry.kv.watch("word"))
if "patch-last" in WAY:
    from gevent import monkey

    monkey.patch_all()
if "own-hook" in WAY:  # as the import of `uwsgidecorators` does
    sys.modules["uwsgi"].post_fork_hook = Path("hook").touch
Path("threads").write_text(str(_thread._count()))
