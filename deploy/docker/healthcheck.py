"""HEALTHCHECK of the image. It needs no token, and finds the API by RAFTREG_HTTP_ADDR or by flags.

A server is healthy if it answers, also without a leader: restarting a container that waits for its
peers would help nobody. Only a server that its cluster has removed is not. An agent is healthy if
it is ready. Other commands, such as sidecars, have no such API, and are healthy while they run.

It runs every 10 s, so it starts by `python -S` and asks over a plain socket. raftreg's client needs
ten times the CPU time. It is loaded only for HTTPS, other forms of addresses, and `client.toml`.
"""

# ruff: noqa: PLC0415, PTH110, PTH123, PTH208 (each import counts)
import os
import re
import socket
import sys
from collections.abc import Iterable
from contextlib import suppress

_COMMAND = re.compile(rb"(?:^|[/\0])raftreg\0(?:--debug\0)?(server|dev|agent)\0")
_PATH = "/v1/status/ready"
_TIMEOUT_S = 3
_RESPONSE_BYTES_MAX = 64 * 1024


def command_lines() -> Iterable[bytes]:
    """Yield the command lines of the container. Its first process may be an init or a shell."""
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError), open(f"/proc/{pid}/cmdline", "rb") as file:
            yield file.read()


def why_unhealthy(lines: Iterable[bytes]) -> str:
    """Return why a container with these command lines is unhealthy; "" if it is healthy."""
    found = next(filter(None, map(_COMMAND.search, lines)), None)
    if found is None:
        return ""
    address = _plain_address(found.string.decode(errors="replace"))
    status, text = _ask_by_socket(*address) if address else _ask_by_client()
    waits = status == 503 and found[1] != b"agent" and "was removed from the cluster" not in text
    return "" if status == 200 or waits else text


def _plain_address(line: str) -> tuple[str, int] | None:
    """Return host and port of the API without TLS; None if only the client can tell."""
    address = _variable("HTTP_ADDR")
    client_file = f"{os.environ.get('RAFTREG_DIR') or '/etc/raftreg'}/client.toml"
    if _variable("HTTP_SSL") or (not address and os.path.exists(client_file)):
        return None
    host = re.search(r"\0--client[=\0](?!0\.0\.0\.0)([\d.]+)\0", line)
    port = re.search(r"\0--http-port[=\0](\d+)\0", line)
    own = f"{host[1] if host else '127.0.0.1'}:{port[1] if port else 8500}"
    found = re.fullmatch(r"(?:http://)?([\w.-]+):(\d+)", address or own)
    return (found[1], int(found[2])) if found else None


def _variable(name: str) -> str:
    return os.environ.get(f"RAFTREG_{name}") or os.environ.get(f"CONSUL_{name}", "")


def _ask_by_socket(host: str, port: int) -> tuple[int, str]:
    """Return status 200 or 503 with the body, or else 0 with the error."""
    try:
        with socket.create_connection((host, port), _TIMEOUT_S) as api, api.makefile("rb") as file:
            api.sendall(f"GET {_PATH} HTTP/1.0\r\nHost: {host}:{port}\r\n\r\n".encode())
            response = file.read(_RESPONSE_BYTES_MAX).decode(errors="replace")
    except OSError as error:
        return 0, f"{host}:{port}: {error}"
    if found := re.fullmatch(r"HTTP/1\.\d (200|503) .*?\r\n\r\n(.+)", response, re.DOTALL):
        return int(found[1]), found[2]
    return 0, f"{host}:{port}: unexpected response {response[:500]!r}"


def _ask_by_client() -> tuple[int, str]:
    """See `_ask_by_socket`."""
    import asyncio
    import site

    if sys.flags.no_site:
        site.main()
    from raftreg.client import RegistryClient
    from raftreg.errors import RaftregError

    async def ask() -> tuple[int, str]:
        async with RegistryClient(token="", timeout_s=_TIMEOUT_S) as client:
            response = await client.request("GET", _PATH, repeat_s=0, accept=(200, 503))
        return response.status, response.body.decode()

    try:
        return asyncio.run(ask())
    except RaftregError as error:
        return 0, error.message


if __name__ == "__main__":
    sys.exit(why_unhealthy(command_lines()) or None)
