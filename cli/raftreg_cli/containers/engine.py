"""Requests to Docker or Podman. They only read."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import quote

import aiohttp
import msgspec

from raftreg_agent.checks.docker_api import connector_for, read_body
from raftreg_agent.checks.runners import reason
from raftreg_cli.containers.container import Container

#: Errors that each request may raise.
ENGINE_ERRORS: Final = (aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError, ValueError)
LIVE_STATES: Final = ("running", "paused")
_TIMEOUT: Final = aiohttp.ClientTimeout(total=30)
#: The engine does not answer for a container that hangs. That must not delay the others for long.
_INSPECT_TIMEOUT: Final = aiohttp.ClientTimeout(total=5)
#: Podman 5.2 sends the head of its response only with the first event (podman#23712).
_SUBSCRIBE_S: Final = 30.0
_BODY_BYTES_MAX: Final = 64 << 20
_EVENT_BYTES_MAX: Final = 1 << 20
#: Events that may change an instance. Some versions of Podman send `died` for `die`.
_ACTIONS: Final = frozenset(
    {
        "start",
        "restart",
        "kill",
        "stop",
        "die",
        "died",
        "pause",
        "unpause",
        "rename",
        "health_status",
    }
)


class Info(msgspec.Struct, frozen=True):
    """Facts about an engine.

    Attributes:
        directory: Its data directory. It tells the engines of a host apart, wherever their sockets
            are mounted. Podman has no lasting id.
        buildah: Version of a library that only Podman has.
    """

    directory: str = msgspec.field(name="DockerRootDir")
    buildah: str = msgspec.field(default="", name="BuildahVersion")

    @property
    def is_podman(self) -> bool:
        """Whether the engine is Podman."""
        return bool(self.buildah)


class _Listed(msgspec.Struct, frozen=True, rename="pascal"):
    id: str


class _Network(msgspec.Struct, frozen=True, rename="pascal"):
    driver: str


class _Actor(msgspec.Struct, frozen=True):
    id: str = msgspec.field(name="ID")
    attributes: dict[str, str] | None = msgspec.field(default=None, name="Attributes")


class Event(msgspec.Struct, frozen=True, rename="pascal"):
    """Something that has happened to a container."""

    action: str
    actor: _Actor
    time_ns: int = msgspec.field(name="timeNano")

    @property
    def signal(self) -> str:
        """Number of the signal that was sent; "" for other events, and from Podman."""
        return (self.actor.attributes or {}).get("signal", "") if self.action == "kill" else ""


class Engine:
    """Client of an engine. Its methods raise `ENGINE_ERRORS`.

    Args:
        host: A value of `DOCKER_HOST`.
    """

    def __init__(self, host: str) -> None:
        self.host = host
        connector, self._base = connector_for(host)
        self._session = aiohttp.ClientSession(
            connector=connector, timeout=_TIMEOUT, read_bufsize=_EVENT_BYTES_MAX // 2
        )

    async def aclose(self) -> None:
        """Close the connections."""
        await self._session.close()

    async def info(self) -> Info:
        """Return facts about the engine."""
        async with self._session.get(f"{self._base}/info") as response:
            return await _decoded(response, Info)

    async def live_ids(self, *, is_podman: bool) -> set[str]:
        """Return the ids of all containers that run or are paused."""
        query = {"all": "1", "filters": msgspec.json.encode({"status": LIVE_STATES}).decode()}
        # Podman's own route takes a third less CPU time. Version 4.3 has no filter for `stopping`.
        url = f"{self._base}{'/v4.0.0/libpod' if is_podman else ''}/containers/json"
        async with self._session.get(url, params=query) as response:
            return {each.id for each in await _decoded(response, list[_Listed])}

    async def inspect(self, container_id: str) -> Container | None:
        """Return a container; None if it does not exist."""
        url = f"{self._base}/containers/{quote(container_id, safe='')}/json"
        async with self._session.get(url, timeout=_INSPECT_TIMEOUT) as response:
            return None if response.status == 404 else await _decoded(response, Container)

    async def network_driver(self, name: str) -> str:
        """Return the driver of a network, such as "bridge"."""
        async with self._session.get(f"{self._base}/networks/{quote(name, safe='')}") as response:
            return (await _decoded(response, _Network)).driver

    @asynccontextmanager
    async def events(self) -> AsyncIterator[AsyncIterator[Event]]:
        """Subscribe to the events that may change an instance. Their iterator ends by an error."""
        url, query = f"{self._base}/events", {"filters": '{"type":["container"]}'}
        async with (
            asyncio.timeout(_SUBSCRIBE_S) as subscribing,
            self._session.get(url, params=query, timeout=aiohttp.ClientTimeout()) as response,
        ):
            if response.status != 200:
                await read_body(response)
            subscribing.reschedule(None)
            yield _events(response.content)


def explain(error: BaseException) -> str:
    """Return the text of one of `ENGINE_ERRORS`."""
    return "no response in time" if isinstance(error, TimeoutError) else reason(error)


async def _events(lines: aiohttp.StreamReader) -> AsyncIterator[Event]:
    async for line in lines:
        event = _decode(line, Event)
        if event.action.partition(":")[0] in _ACTIONS:
            yield event
    raise ConnectionError("the engine has ended its stream of events")


async def _decoded[T](response: aiohttp.ClientResponse, shape: type[T]) -> T:
    return _decode(await read_body(response, bytes_max=_BODY_BYTES_MAX), shape)


def _decode[T](data: bytes, shape: type[T]) -> T:
    try:
        return msgspec.json.decode(data, type=shape)
    except msgspec.DecodeError as error:
        raise ValueError(f"the response is not that of Docker or Podman: {error}") from error
