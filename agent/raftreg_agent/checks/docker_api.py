"""Connections to Docker's API, which Podman offers, too.

https://docs.docker.com/reference/api/engine/ describes it.
"""

from collections.abc import Mapping

import aiohttp
import msgspec

from raftreg.client.transport.aiohttp_connector import tcp_connector

HOST_DEFAULT = "unix:///var/run/docker.sock"
BODY_BYTES_MAX = 65_536


class _Error(msgspec.Struct):
    message: str = ""


def docker_host(environ: Mapping[str, str]) -> str:
    """Return the address of the engine, from `DOCKER_HOST`."""
    return environ.get("DOCKER_HOST") or HOST_DEFAULT


def connector_for(host: str) -> tuple[aiohttp.BaseConnector, str]:
    """Return a connector and the base URL for a value of `DOCKER_HOST`.

    Raises:
        ValueError: The value has another scheme.
    """
    kind, _, address = host.partition("://")
    if kind == "unix":
        return aiohttp.UnixConnector(address, force_close=True), "http://docker"
    if kind in {"tcp", "http"}:
        return tcp_connector(force_close=True), f"http://{address.rstrip('/')}"
    raise ValueError("DOCKER_HOST must begin with unix:// or tcp://")


async def read_body(
    response: aiohttp.ClientResponse, expected: int = 200, bytes_max: int = BODY_BYTES_MAX
) -> bytes:
    """Read the body of a response.

    Raises:
        ValueError: The status is not `expected`, or the body is too long.
    """
    body = bytearray()
    async for data in response.content.iter_any():
        body += data
        if len(body) > bytes_max:
            raise ValueError(f"the response is longer than {bytes_max} bytes")
    if response.status == expected:
        return bytes(body)
    try:
        message = msgspec.json.decode(body, type=_Error).message
    except msgspec.DecodeError:
        message = ""
    raise ValueError(message or f"Docker answered {response.status}")
