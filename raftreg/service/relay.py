"""Carries the requests of other HTTP libraries through the blocking `MeshClient`'s thread."""

from collections.abc import AsyncGenerator, Mapping
from typing import Any, Final, NamedTuple

from yarl import URL

from raftreg.dataplane.client.request import DOMAINS
from raftreg.dataplane.client.response import Response
from raftreg.dataplane.client.sync import MeshClient
from raftreg.dataplane.client.threaded import ThreadedClient
from raftreg.errors import (
    ConnectionLost,
    DeadlineExceeded,
    MeshRefused,
    RaftregError,
    TooLarge,
    Unanswered,
)

#: A response that announces at most this length is read before it is passed on, so that a failure
#: in its body is retried.
BUFFER_BYTES: Final = 1024 * 1024
#: Headers about the library's connection, which is not the one that is used.
_CONNECTION_HEADERS: Final = frozenset({"connection", "keep-alive", "transfer-encoding"})
#: `MeshClient` decodes bodies in these encodings; the first two without further packages.
_DECODED: Final = ("gzip", "deflate", "br", "zstd")
_shared: dict[str, MeshClient] = {}


class Reply(NamedTuple):
    """A response for a library.

    Attributes:
        source: The response of the client.
        headers: Its headers, without those that no longer describe the body.
        chunks: Yields the body on the client's loop, and ends the call; None if `source` has it.
    """

    source: Response
    headers: list[tuple[str, str]]
    chunks: AsyncGenerator[bytes] | None


def client_of(caller: str | MeshClient) -> ThreadedClient:
    """Return the given client, or the one that all transports of a service in a process share.

    So breakers and balancing keep what they have learnt, also if sessions are short.
    """
    if isinstance(caller, str):
        caller = _shared.get(caller) or _shared.setdefault(caller, MeshClient(caller))
    return caller.threaded


def close_shared_clients() -> None:
    """Close the shared clients; the next call makes a new one."""
    while _shared:
        _shared.popitem()[1].close()


def names_service(url: URL) -> bool:
    """Tell whether a URL is for the mesh: `http://NAME/` or a name of the registry's DNS."""
    host = (url.raw_host or "").removesuffix(".")
    is_name = host.endswith(DOMAINS) or not ({".", ":"} & set(host) or host in {"", "localhost"})
    return url.scheme == "http" and url.explicit_port is None and is_name


async def send(
    client: ThreadedClient,
    method: str,
    url: URL,
    headers: Mapping[str, str],
    body: Any,
    silence_s: float | None,
) -> Reply:
    """Make a call. Must run on the client's loop.

    Args:
        client: Makes the call.
        method: HTTP method.
        url: URL of a service.
        headers: Request headers.
        body: Request body, as the async client takes it.
        silence_s: The library's read timeout; None: no limit.

    Raises:
        RaftregError: See `MeshClient.request`.
    """
    mesh = await client.client()

    async def parts() -> AsyncGenerator[Any]:
        """Yield the response, then the pieces of a body that was not read with it."""
        async with mesh.stream(
            method,
            url,
            headers=_request_headers(headers),
            data=body,
            silence_s=silence_s,
            buffer_bytes=BUFFER_BYTES,
        ) as response:
            if response.body is None:
                yield response
                async for chunk in response.chunks():
                    yield chunk
                return
        yield response

    rest = parts()
    response: Response = await anext(rest)
    if response.body is not None:
        await rest.aclose()
    return Reply(
        response, _response_headers(response, method), rest if response.body is None else None
    )


def is_timeout(error: RaftregError) -> bool:
    """Tell whether a call failed because a time limit passed."""
    if isinstance(error, MeshRefused):
        return error.status == 504
    return isinstance(error, DeadlineExceeded) or isinstance(error.__cause__, TimeoutError)


def is_unsent(error: RaftregError) -> bool:
    """Tell whether a call failed before an instance could act on it."""
    return not isinstance(error, Unanswered | ConnectionLost | DeadlineExceeded | TooLarge)


def _request_headers(given: Mapping[str, str]) -> dict[str, str]:
    headers = {k.lower(): v for k, v in given.items() if k.lower() not in _CONNECTION_HEADERS}
    offered = headers.get("accept-encoding", "").split(",")
    usable = [each.strip() for each in offered if each.strip().startswith(_DECODED[:2])]
    headers.setdefault("content-type", "")  # or else the client would add one
    return headers | {"accept-encoding": ", ".join(usable) or "identity"}


def _response_headers(response: Response, method: str) -> list[tuple[str, str]]:
    dropped = _CONNECTION_HEADERS
    if method != "HEAD" and response.headers.get("content-encoding", "").lower() in _DECODED:
        dropped |= {"content-encoding", "content-length"}
    return [
        (name, value) for name, value in response.headers.items() if name.lower() not in dropped
    ]
