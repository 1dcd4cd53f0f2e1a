"""Sidecars of a caller and of the service "api", connected by mutual TLS."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from raftreg.core.config.intentions import Intention
from raftreg.mesh.proxy_config import Endpoint
from raftreg.model import ConfigEntry
from tests.dataplane.http.rig import Instance, Rig, Talk, rig
from tests.dataplane.http.test_inbound import certificates, inbound

#: The called service's own limits; routes may allow more.
SHORT = {"Timeouts": {"Request": "100ms", "Idle": "100ms"}}


def route(**destination: Any) -> ConfigEntry:
    """Create a route for all calls of "api"."""
    routes = [{"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": destination}]
    return ConfigEntry(kind="service-router", name="api", body={"Routes": routes})


def resolver(**fields: Any) -> ConfigEntry:
    """Create a `service-resolver` entry for "api"."""
    return ConfigEntry(kind="service-resolver", name="api", body=fields)


@asynccontextmanager
async def between(
    talk: Talk, *entries: ConfigEntry, api_block: Any = SHORT, behind_s: float = 0.0, **limits: Any
) -> AsyncIterator[tuple[Rig, int]]:
    """Run both sidecars; return that of the caller, and the public port of the other one.

    Args:
        talk: Behaviour of the service.
        entries: Configuration entries.
        behind_s: The servers' clock is behind the clock of both hosts by this time.
        api_block: `Raftreg` settings of "api", for both sidecars.
        limits: Further fields of `InboundBody`.
    """
    service = await Instance(talk).start()
    allowed = Intention(source="web", destination="api", action="allow", precedence=9)
    let_in = msgspec.structs.replace(inbound(service.port, allowed), **limits)
    async with (
        certificates("web", "api", behind_s=behind_s) as (web, api),
        rig(identity=api, inbound=let_in, api=api_block) as called,
        rig(identity=web, entries=entries, api=api_block) as calling,
    ):
        port = called.listen(called.proxy.inbound(), api)
        calling.apply_endpoints(Endpoint(key="n/api", address="127.0.0.1", port=port, secure=True))
        yield calling, port
    await service.stop()
