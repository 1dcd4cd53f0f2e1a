"""Docker checks: a program runs in a container, and its exit status decides as for scripts.

The program is started through Docker's API (https://docs.docker.com/reference/api/engine/, "Exec").
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import aiohttp
import msgspec

from raftreg.model import Status
from raftreg.schema.checks import CheckDefinition
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import critical, output_bytes_max, reason, timeout_s
from raftreg_agent.checks.script import STATUS, Tail, timed_out

HOST_DEFAULT = "unix:///var/run/docker.sock"
_ANSWER_BYTES_MAX = 65_536


class DockerRunner:
    """Runner of Docker checks. Every check is critical if this host does not allow scripts.

    Args:
        allowed: True if definitions may run programs.
        environ: Environment variables; `DOCKER_HOST` is used.
    """

    def __init__(self, *, allowed: bool, environ: Mapping[str, str] = os.environ) -> None:
        self._allowed = allowed
        self._host = environ.get("DOCKER_HOST") or HOST_DEFAULT

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        what = f"container {check.container_id}"
        if not self._allowed:
            return critical(
                f"{what}: Docker checks run programs, which this agent does not allow; to enable, "
                "start it with --enable-script-checks",
                check,
            )
        tail = Tail(output_bytes_max(check))
        try:
            async with asyncio.timeout(timeout_s(check)):
                code = await self._run(check, tail)
        except TimeoutError:
            # Docker has no way to end the program.
            return timed_out(check, tail.text())
        except (aiohttp.ClientError, OSError, EOFError, ValueError) as error:
            return critical(f"{what}: {self._host}: {reason(error)}", check)
        return CheckResult(STATUS.get(code, Status.CRITICAL), tail.text())

    async def _run(self, check: CheckDefinition, tail: Tail) -> int:
        """Run the program and return its exit status; add its output to `tail`.

        Raises:
            aiohttp.ClientError, OSError, EOFError: The connection to Docker failed.
            ValueError: Docker refuses the request, or the program has closed its output but runs.
        """
        connector, base = _connector(self._host)
        async with aiohttp.ClientSession(connector=connector) as session:
            command = {"AttachStdout": True, "AttachStderr": True, "Cmd": check.args}
            path = f"{base}/containers/{quote(check.container_id, safe='')}/exec"
            async with session.post(path, json=command) as response:
                run = quote(str((await _json(response, 201))["Id"]), safe="")
            async with session.post(
                f"{base}/exec/{run}/start", json={"Detach": False, "Tty": False}
            ) as response:
                if response.status != 200:
                    await _json(response, 200)
                await _drain(response.content, tail)
            async with session.get(f"{base}/exec/{run}/json") as response:
                code = (await _json(response, 200))["ExitCode"]
        if not isinstance(code, int):
            raise ValueError("the program still runs, though its output has ended")  # noqa: TRY004
        return code


def _connector(host: str) -> tuple[aiohttp.BaseConnector, str]:
    """Return a connector and the base URL for a value of `DOCKER_HOST`."""
    kind, _, address = host.partition("://")
    if kind == "unix":
        return aiohttp.UnixConnector(address, force_close=True), "http://docker"
    if kind in {"tcp", "http"}:
        return aiohttp.TCPConnector(force_close=True), f"http://{address.rstrip('/')}"
    raise ValueError("DOCKER_HOST must begin with unix:// or tcp://")


async def _json(response: aiohttp.ClientResponse, expected: int) -> dict[str, Any]:
    """Read the JSON object of a response.

    Raises:
        ValueError: The status is not `expected`, or there is no object.
    """
    body = b""
    while len(body) < _ANSWER_BYTES_MAX and (
        data := await response.content.read(_ANSWER_BYTES_MAX)
    ):
        body += data
    try:
        found = msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError:
        found = {}
    if response.status != expected or not found:
        raise ValueError(str(found.get("message") or f"Docker answered {response.status}"))
    return found


async def _drain(stream: aiohttp.StreamReader, tail: Tail) -> None:
    """Add the program's output to `tail`.

    It consists of frames with a header of 8 bytes: stream, 0, 0, 0, size.
    """
    while True:
        try:
            head = await stream.readexactly(8)
        except asyncio.IncompleteReadError:
            return
        left = int.from_bytes(head[4:])
        while left and (data := await stream.read(min(left, _ANSWER_BYTES_MAX))):
            tail.add(data)
            left -= len(data)
