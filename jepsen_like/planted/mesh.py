"""Bugs of sidecars: repeated requests, outdated configuration, and mixed-up responses."""

# ruff: noqa: SLF001 - patches private attributes

import msgspec

from jepsen_like.planted.bug import replace
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.http.request_relay import RequestRelay
from raftreg.mesh.proxy_config import ProxyConfig
from raftreg.mesh.resilience.retry_on import Repeatable


def repeated_post() -> None:
    """Retry every failed request, even if it may have taken effect."""
    replace(Repeatable, "safe", lambda *_: True)


def deaf_intentions() -> None:
    """Ignore changes of the intentions."""
    apply = MeshEngine.apply

    def deaf(engine: MeshEngine, config: ProxyConfig) -> None:
        former, inbound = engine.config, config.inbound
        if former is not None and former.inbound is not None and inbound is not None:
            inbound = msgspec.structs.replace(inbound, intentions=former.inbound.intentions)
            config = msgspec.structs.replace(config, inbound=inbound)
        apply(engine, config)

    replace(MeshEngine, "apply", deaf)


def deaf_routes() -> None:
    """Ignore changes of routes and splits."""
    apply = MeshEngine.apply

    def deaf(engine: MeshEngine, config: ProxyConfig) -> None:
        former = engine.config.upstreams if engine.config is not None else {}
        apply(engine, msgspec.structs.replace(config, upstreams={**config.upstreams, **former}))

    replace(MeshEngine, "apply", deaf)


def crossed_answers() -> None:
    """Reuse the connection of an abandoned call, so that the next call gets its response."""

    def drop(relay: RequestRelay) -> None:
        connection, relay._upstream = relay._upstream, None
        if connection is not None:
            connection._handler = None
            relay._pool.put(connection, relay._downstream.now())

    replace(RequestRelay, "_close_upstream", drop)
