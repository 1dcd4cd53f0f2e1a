"""Docker checks: a program runs in a container, and its exit status decides as for scripts.

The program is started through Docker's API (https://docs.docker.com/reference/api/engine/, "Exec").
"""

import asyncio
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import aiohttp
import msgspec

from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg_agent.checks.docker_api import BODY_BYTES_MAX, connector_for, docker_host, read_body
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import critical, output_bytes_max, reason, timeout_s
from raftreg_agent.checks.script import STATUS, Tail, timed_out


class DockerRunner:
    """Runner of Docker checks. Every check is critical if this host does not allow scripts.

    Args:
        allowed: True if definitions may run programs.
        environ: Environment variables; `DOCKER_HOST` is used.
    """

    def __init__(self, *, allowed: bool, environ: Mapping[str, str] = os.environ) -> None:
        self._allowed = allowed
        self._host = docker_host(environ)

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
        connector, base = connector_for(self._host)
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


async def _json(response: aiohttp.ClientResponse, expected: int) -> dict[str, Any]:
    """Read the JSON object of a response.

    Raises:
        ValueError: The status is not `expected`, or there is no object.
    """
    body = await read_body(response, expected)
    with suppress(msgspec.DecodeError):
        if found := msgspec.json.decode(body, type=dict[str, Any]):
            return found
    raise ValueError(f"Docker answered {response.status}")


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
        while left and (data := await stream.read(min(left, BODY_BYTES_MAX))):
            tail.add(data)
            left -= len(data)
