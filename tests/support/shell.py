"""Runs commands as a user types them."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.waiting import until

_LIMIT_S = 400


@dataclass(frozen=True)
class Result:
    """Exit code of a command, and what it printed to stdout and to stderr."""

    code: int
    output: str
    errors: str


class Shell:
    """A directory and an environment for commands. Tests may change both."""

    def __init__(self, directory: Path, environment: Mapping[str, str]) -> None:
        self.directory = directory
        self.environment = dict(environment)

    async def attempt(self, command: str, stdin: str = "") -> Result:
        """Run a command that may fail."""
        process = await asyncio.create_subprocess_exec(
            *("bash", "-o", "pipefail", "-c", command),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=self.directory,
            env=self.environment,
            start_new_session=True,
        )
        try:
            async with asyncio.timeout(_LIMIT_S):
                output, errors = await process.communicate(stdin.encode())
        except BaseException:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.communicate()
            raise
        return Result(await process.wait(), output.decode(), errors.decode())

    async def run(self, command: str, stdin: str = "") -> str:
        """Run a command, assert that it succeeds, and return its stdout."""
        result = await self.attempt(command, stdin)
        assert result.code == 0, f"$ {command}\n{result.output}{result.errors}[{result.code}]"
        return result.output

    async def until(self, command: str, text: str = "", limit_s: float = 180) -> str:
        """Repeat a command until it succeeds with a text in its stdout; return that."""

        async def succeeds() -> tuple[str]:
            output = await self.run(command)
            assert text in output, output
            return (output,)  # true also if it is empty

        return (await until(f"$ {command}", succeeds, limit_s=limit_s, poll_s=0.5))[0]
