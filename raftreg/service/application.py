"""`register`: adds a health endpoint to a web application, and keeps it registered."""

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, cast

from raftreg.client.liveness.own_health import Health
from raftreg.client.sync import RegistryClient
from raftreg.errors import InvalidRequest
from raftreg.service.endpoint import HealthEndpoint
from raftreg.service.registrar import Registrar, Service


def register[App](  # noqa: PLR0913 (settings with defaults, by name)
    app: App,
    name: str,
    *,
    health: Health | None = None,
    tags: Sequence[str] = (),
    meta: Mapping[str, str] | None = None,
    port: int = 0,
    address: str = "",
    interval_s: float = 5.0,
    registry: RegistryClient | None = None,
) -> App:
    """Register a web application as a service, for as long as its port is open.

    Returns at once. A thread registers the application when it answers requests, and logs a warning
    while the agent is away or refuses, or if callers can't reach the instance. A process that only
    imports the application registers nothing.

    Args:
        app: An application of FastAPI, Starlette, Flask or aiohttp, which is changed in place; or
            any other ASGI or WSGI application, such as Django's.
        name: Name of the service.
        health: Called in a worker for each check; None: healthy while the application answers.
        tags: Tags of the instance.
        meta: Metadata of the instance, such as its "version".
        port: Port that callers use; 0: that on which this process serves the application.
        address: Address that callers and the agent use; "": that on which the application listens,
            or the host's if it listens on all or on loopback.
        interval_s: Seconds between two checks of `health`.
        registry: Client of the agent; None: one with the settings of the environment.

    Returns:
        The application to serve.

    Raises:
        InvalidRequest: An argument is invalid.
    """
    if health is not None and not callable(health):
        raise InvalidRequest(f"health must be a function, not {type(health).__name__}")
    service = Service.of(
        name=name, tags=tags, meta=meta or {}, port=port, address=address, interval_s=interval_s
    )
    endpoint = HealthEndpoint(service.name, service.digest, health or (lambda: True))
    served = cast(App, _with_endpoint(app, endpoint))
    Registrar(app, service, endpoint, registry).start()
    return served


def _with_endpoint(app: Any, endpoint: HealthEndpoint) -> Any:
    """Put the endpoint in front of all middleware, which could refuse the agent's requests."""
    if hasattr(app, "build_middleware_stack"):  # Starlette, FastAPI
        build = app.build_middleware_stack
        app.build_middleware_stack = lambda: _asgi(build(), endpoint)
        app.middleware_stack = None
    elif hasattr(app, "wsgi_app") and hasattr(app, "app_context"):  # Flask
        endpoint.context = app.app_context
        app.wsgi_app = _wsgi(app.wsgi_app, endpoint)
    elif hasattr(app, "middlewares") and hasattr(app, "cleanup_ctx"):
        app.middlewares.insert(0, _aiohttp(endpoint))
    elif not callable(app):
        raise InvalidRequest(f"{type(app).__name__} is not an ASGI, WSGI or aiohttp application")
    elif any(map(inspect.iscoroutinefunction, (app, type(app).__call__))):
        return _asgi(app, endpoint)
    else:
        return _wsgi(app, endpoint)
    return app


def _asgi(app: Callable[..., Any], endpoint: HealthEndpoint) -> Callable[..., Any]:
    async def serve(scope: dict[str, Any], receive: Any, send: Any) -> None:
        if scope["type"] != "http" or not endpoint.matches(scope["path"]):
            await app(scope, receive, send)
            return
        reply = await endpoint.reply_async(scope["method"])
        headers = [(name.encode(), value.encode()) for name, value in reply.headers]
        await send({"type": "http.response.start", "status": reply.status, "headers": headers})
        await send({"type": "http.response.body", "body": reply.body})

    return serve


def _wsgi(app: Callable[..., Any], endpoint: HealthEndpoint) -> Callable[..., Any]:
    def serve(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        if not endpoint.matches(environ.get("PATH_INFO", "")):
            return cast(Iterable[bytes], app(environ, start_response))
        reply = endpoint.reply(environ["REQUEST_METHOD"])
        start_response(f"{reply.status.value} {reply.status.phrase}", reply.headers)
        return [reply.body]

    return serve


def _aiohttp(endpoint: HealthEndpoint) -> Callable[..., Any]:
    from aiohttp import web  # noqa: PLC0415 (other applications don't need it)

    @web.middleware
    async def serve(request: web.Request, handler: Any) -> Any:
        if not endpoint.matches(request.path):
            return await handler(request)
        reply = await endpoint.reply_async(request.method)
        return web.Response(status=reply.status, headers=reply.headers, body=reply.body)

    return serve
