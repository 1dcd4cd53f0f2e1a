"""Client of Kubernetes' API: requests, and copies of collections by list and watch.

https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from typing import Final

import aiohttp
import msgspec
from aiohttp.http import HttpProcessingError

from raftreg.config import token_in
from raftreg.errors import RaftregError
from raftreg.runtime.tracebacks import without_frames
from raftreg_cli.kubernetes.objects import Key, Metadata, Object

SERVICES: Final = "/api/v1{}/services"
SLICES: Final = "/apis/discovery.k8s.io/v1{}/endpointslices"
NODES: Final = "/api/v1{}/nodes"
#: The server ends each watch after this time. A request that lasts longer than `_REQUEST_S` has a
#: dead connection.
_WATCH_S: Final = 15
_REQUEST_S: Final = 30.0
_CONNECT_S: Final = 5.0
_LIST_S: Final = 300.0  #: for all pages of a list; the server keeps their version about as long
_WATCH_PERIOD_S_MIN: Final = 1.0
_PAGE_OBJECTS: Final = 200
_BODY_BYTES_MAX: Final = 128 * 1024 * 1024
_BUFFER_BYTES: Final = 4 * 1024 * 1024  #: an event may have twice this size
_REASONS: Final[dict[type[Exception], str]] = {
    TimeoutError: "no response in time",
    aiohttp.ClientPayloadError: "the connection broke",
}


class KubernetesError(RaftregError):
    """A request to Kubernetes has failed. `status` is that of the response; 0 without one."""

    code = "kubernetes"

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(f"Kubernetes: {message}")
        self.status = status


class _Page[T: Object](msgspec.Struct):
    metadata: Metadata
    items: list[T] | None = None


class _Event(msgspec.Struct):
    type: str
    object: msgspec.Raw


class _Status(msgspec.Struct):
    message: str = ""
    code: int = 0


def path_of(collection: str, namespace: str = "") -> str:
    """Return the path of a collection in a namespace; "": in all."""
    return collection.format(namespace and f"/namespaces/{namespace}")


class Kubernetes:
    """A client of the API server. All failures are `KubernetesError`.

    Args:
        session: Has the address and the CA.
        token_file: Is read for each request, since the kubelet replaces it. None: send no token.
    """

    def __init__(self, session: aiohttp.ClientSession, token_file: Path | None) -> None:
        self._session = session
        self._token_file = token_file

    async def cluster_id(self) -> str:
        """Return the UID of the namespace `kube-system`, which lasts as long as its cluster."""
        async with self._request("GET", "/api/v1/namespaces/kube-system") as response:
            return msgspec.json.decode(await _body(response), type=Object).metadata.uid

    async def write(self, method: str, path: str, body: object) -> None:
        """Create, replace or delete an object."""
        async with self._request(method, path, body=msgspec.json.encode(body)) as response:
            await _body(response)

    async def follow[T: Object](
        self, path: str, kind: type[T], objects: dict[Key, T], changed: Callable[[], None]
    ) -> None:
        """Keep a copy of a collection up to date, until a request fails.

        Args:
            path: The collection.
            kind: Type of its objects.
            objects: Gets them, by complete lists. Several collections may share it.
            changed: Is called after each list and each change.
        """
        own: set[Key] = set()
        while True:
            async with _pausing_if_expired():
                version, listed = await self._list(path, kind)
                for key in own - listed.keys():
                    del objects[key]
                own = set(listed)
                objects.update(listed)
                listed.clear()  # or the first version of each object would stay in memory
                changed()
                async for key, found in self._watch(path, kind, version):
                    if found is None:
                        own.discard(key)
                        objects.pop(key, None)
                    else:
                        own.add(key)
                        objects[key] = found
                    changed()

    async def _list[T: Object](self, path: str, kind: type[T]) -> tuple[str, dict[Key, T]]:
        """Return the version of a collection and all of its objects. Restarts an expired list."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_LIST_S):
                while True:
                    async with _pausing_if_expired():
                        return await self._pages(path, kind)
        raise KubernetesError(f"GET {path}: no complete list in {_LIST_S:g} s")

    async def _pages[T: Object](self, path: str, kind: type[T]) -> tuple[str, dict[Key, T]]:
        decoder = msgspec.json.Decoder(_Page[kind])  # type: ignore[valid-type]  # known at run time
        found: dict[Key, T] = {}
        params = {"limit": str(_PAGE_OBJECTS)}
        while True:
            async with self._request("GET", path, params) as response:
                page: _Page[T] = decoder.decode(await _body(response))
            found.update((item.key, item) for item in page.items or ())
            if not page.metadata.next_page:
                return page.metadata.resource_version, found
            params["continue"] = page.metadata.next_page

    async def _watch[T: Object](
        self, path: str, kind: type[T], version: str
    ) -> AsyncIterator[tuple[Key, T | None]]:
        """Yield all changes after a version, without end; None for a deleted object."""
        params = {"watch": "true", "allowWatchBookmarks": "true", "timeoutSeconds": str(_WATCH_S)}
        loop = asyncio.get_running_loop()
        while True:
            next_at = loop.time() + _WATCH_PERIOD_S_MIN
            async with self._request("GET", path, {**params, "resourceVersion": version}) as stream:
                async for line in stream.content:
                    event = msgspec.json.decode(line, type=_Event)
                    if event.type == "ERROR":
                        status = msgspec.json.decode(event.object, type=_Status)
                        raise KubernetesError(f"watch of {path}: {status.message}", status.code)
                    head = msgspec.json.decode(event.object, type=Object)
                    version = head.metadata.resource_version
                    if event.type == "DELETED":
                        yield head.key, None
                    elif event.type != "BOOKMARK":
                        yield head.key, msgspec.json.decode(event.object, type=kind)
            if not stream.content.total_bytes and loop.time() < next_at:  # as in client-go
                raise KubernetesError(f"watch of {path}: it ended at once, without an event")
            await asyncio.sleep(next_at - loop.time())

    @asynccontextmanager
    async def _request(
        self,
        method: str,
        path: str,
        params: Mapping[str, str] | None = None,
        body: bytes | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Give a successful response. Also converts the errors of reading and decoding it."""
        headers = {"Content-Type": "application/json"}
        if self._token_file is not None:
            headers["Authorization"] = f"Bearer {token_in(self._token_file)}"
        try:
            async with self._session.request(
                method,
                path,
                params=params,
                data=body,
                headers=headers,
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=_REQUEST_S, connect=_CONNECT_S),
                read_bufsize=_BUFFER_BYTES,
            ) as response:
                if response.status >= HTTPStatus.MULTIPLE_CHOICES:
                    text = f"status {response.status}"
                    with suppress(ValueError):
                        text = msgspec.json.decode(await _body(response), type=_Status).message
                    raise KubernetesError(f"{method} {path}: {text}", response.status)
                yield response
        except (aiohttp.ClientError, HttpProcessingError, OSError, ValueError) as error:
            reason = _REASONS.get(type(error), error)
            raise KubernetesError(f"{method} {path}: {reason}") from without_frames(error)


@asynccontextmanager
async def _pausing_if_expired() -> AsyncIterator[None]:
    """Pause instead of failing if the version of a watch or page has expired."""
    try:
        yield
    except KubernetesError as error:
        if error.status != HTTPStatus.GONE:
            raise
        await asyncio.sleep(_WATCH_PERIOD_S_MIN)


async def _body(response: aiohttp.ClientResponse) -> bytearray:
    """Read a whole body. Raises `ValueError` if it is too large."""
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > _BODY_BYTES_MAX:
            raise ValueError(f"the response has more than {_BODY_BYTES_MAX} bytes")
    return body
