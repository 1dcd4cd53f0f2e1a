"""Runs a program to completion: no shell, with limits for its time and its captured output."""

import asyncio
import contextlib
import os
import signal
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from typing import IO

import msgspec

from raftreg_cli.supervise.die_with_parent import not_found
from raftreg_cli.supervise.environment import program_environment

OUTPUT_BYTES_MAX = 16 * 1024
#: Time for which a grandchild may keep the output open after the program has ended.
LINGER_S = 1.0
GRACE_S = 5.0
_READ_BYTES = 64 * 1024
_NOT_FOUND = 127
_NOT_EXECUTABLE = 126
_MEANINGS = {_NOT_FOUND: " (not found)", _NOT_EXECUTABLE: " (not executable)"}


class Ended(msgspec.Struct, frozen=True):
    """Result of a program that ended.

    Attributes:
        code: Exit code; as in shells 128 + N when signal N ended it.
        output: The last 16 KiB of its output, if that was captured.
        timed_out: It was stopped at its time limit.
        errors: The same as `output` for stderr, if that was captured apart.
    """

    code: int
    output: str = ""
    timed_out: bool = False
    errors: str = ""

    def failure(self, program: str) -> str:
        """Describe a failure without the output; "" after a success."""
        if self.timed_out:
            return f"{program} was stopped at its time limit"
        meaning = _MEANINGS.get(self.code, "")
        return f"{program} exited with code {self.code}{meaning}" if self.code else ""


async def invoke(
    arguments: Sequence[str],
    *,
    stdin: bytes = b"",
    extra_env: Mapping[str, str] | None = None,
    timeout_s: float | None = None,
    capture: bool = False,
    is_result: bool = False,
) -> Ended:
    """Run a program. If it can't be started, the result has a shell's exit code and a message.

    The program gets its own process group. At the time limit, or when this call is cancelled, the
    whole group gets SIGTERM, and SIGKILL after 5 s.

    Args:
        arguments: Program and its arguments.
        stdin: Data for its standard input.
        extra_env: Variables to add to the environment of this process.
        timeout_s: Time limit in seconds; None: no limit.
        capture: Capture stdout and stderr. False: they are those of this process.
        is_result: Its stdout is a result, which is useless if it is cut. The program is stopped
            when it has written `OUTPUT_BYTES_MAX` there, and stderr is captured by itself.
    """
    tail, errors_tail = bytearray(), bytearray()
    is_full = asyncio.Event()
    # A file, not a pipe: the program may read its input late, or never.
    with tempfile.TemporaryFile() as given:
        await asyncio.to_thread(_fill, given, stdin)
        async with (
            _collected(tail, is_full if is_result else None)
            if capture
            else nullcontext() as output,
            _collected(errors_tail) if is_result else nullcontext(output) as errors,
        ):
            try:
                process = await asyncio.create_subprocess_exec(
                    *arguments,
                    stdin=given,
                    stdout=output,
                    stderr=errors,
                    env=program_environment(extra_env),
                    start_new_session=True,
                )
            except FileNotFoundError:
                return Ended(_NOT_FOUND, not_found(arguments), errors=not_found(arguments))
            except (OSError, ValueError) as problem:
                reason = f"{arguments[0]}: {problem}"
                return Ended(_NOT_EXECUTABLE, reason, errors=reason)
            timed_out = await _waited(process, timeout_s, is_full)
    code = process.returncode or 0
    text, errors_text = (each.decode("utf-8", "replace") for each in (tail, errors_tail))
    return Ended(128 - code if code < 0 else code, text, timed_out, errors_text)


def _fill(file: IO[bytes], data: bytes) -> None:
    file.write(data)
    file.flush()
    file.seek(0)


async def _waited(
    process: asyncio.subprocess.Process, timeout_s: float | None, stop: asyncio.Event
) -> bool:
    """Wait for the program's end, or end it at `stop`. Return True if it reached the time limit.

    Cancelling this call also ends the program, and the programs that it has started.
    """
    try:
        async with asyncio.TaskGroup() as group:
            waits = [group.create_task(each.wait()) for each in (process, stop)]
            done, _ = await asyncio.wait(
                waits, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
            )
            for each in waits:
                each.cancel()
    finally:
        if process.returncode is None:
            await asyncio.shield(_end_group(process))
    return not done


@asynccontextmanager
async def _collected(tail: bytearray, is_full: asyncio.Event | None = None) -> AsyncIterator[int]:
    """Give the write end of a pipe; `tail` holds its last bytes after the block.

    With asyncio's own pipes, the wait for a process includes background processes that the program
    has left running.
    """
    end, pipe = os.pipe()
    reader = asyncio.StreamReader()
    try:
        transport, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(end, "rb", buffering=0)
        )
    except BaseException:
        os.close(pipe)
        raise
    async with asyncio.TaskGroup() as group:
        draining = group.create_task(_drain(reader, tail, is_full))
        try:
            yield pipe
        finally:
            os.close(pipe)
            await asyncio.wait([draining], timeout=LINGER_S)
            draining.cancel()
            transport.close()


async def _drain(
    pipe: asyncio.StreamReader, tail: bytearray, is_full: asyncio.Event | None
) -> None:
    """Append a stream to `tail`, which keeps the last 16 KiB. Set `is_full` when it has so many."""
    while data := await pipe.read(_READ_BYTES):
        tail += data
        del tail[:-OUTPUT_BYTES_MAX]
        if is_full and len(tail) == OUTPUT_BYTES_MAX:
            is_full.set()


async def _end_group(process: asyncio.subprocess.Process) -> None:
    """Send SIGTERM to the program's process group, and SIGKILL if it still runs after `GRACE_S`."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, number)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(GRACE_S):
                await process.wait()
                return
