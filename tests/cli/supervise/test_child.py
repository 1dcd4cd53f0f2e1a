"""Child programs: exit codes and signals pass through, and none outlives its parent."""

import asyncio
import contextlib
import os
import signal
import sys

import pytest

from raftreg_cli.supervise import child, die_with_parent


async def _code(*arguments: str) -> int:
    async with child.started(arguments) as program:
        return await program.wait()


@pytest.mark.parametrize("code", [0, 1, 7, 255])
async def test_the_exit_code_is_kept(code: int) -> None:
    """`Child.wait` returns the program's exit code."""
    assert await _code(sys.executable, "-c", f"raise SystemExit({code})") == code


async def test_a_signal_gives_the_exit_code_of_shells() -> None:
    """Signal N is 128 + N."""
    program = "import os, signal; os.kill(os.getpid(), signal.SIGKILL)"
    assert await _code(sys.executable, "-c", program) == 128 + signal.SIGKILL


async def test_a_program_that_is_not_there(capfd: pytest.CaptureFixture[str]) -> None:
    """127 and a sentence, as shells do; no traceback."""
    assert await _code("/no/such/program") == 127
    assert capfd.readouterr().err == "raftreg: /no/such/program: command not found\n"


async def test_a_line_of_shell_code_is_not_run_but_explained(
    capfd: pytest.CaptureFixture[str],
) -> None:
    """`consul lock` hands such a line to a shell."""
    assert await _code("echo a; echo b") == 127
    out, err = capfd.readouterr()
    assert not out
    assert err.endswith("No shell is used; for one, write: -- sh -c 'echo a; echo b'\n")


async def test_no_shell_reads_the_arguments(capfd: pytest.CaptureFixture[str]) -> None:
    """Quotes, dollars and semicolons arrive as they are."""
    text = "$(echo no); `ls` \"'"
    await _code(sys.executable, "-c", "import sys; print(sys.argv[1])", text)
    assert capfd.readouterr().out == text + "\n"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1])
async def test_signals_are_passed_on(number: signal.Signals) -> None:
    """Signals are forwarded to the program, and do not end this process."""
    program = (
        f"import os, signal, time; signal.signal({int(number)}, lambda *_: os._exit(42));"
        # Not signal.pause(): the handler of a signal that comes just before it would never run.
        "print('ready', flush=True)\nwhile True: time.sleep(0.05)"
    )
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", _RUN, sys.executable, "-c", program),
        stdout=asyncio.subprocess.PIPE,
    )
    assert process.stdout is not None
    assert await process.stdout.readline() == b"ready\n"
    process.send_signal(number)
    assert await process.wait() == 42


#: Runs the rest of its command line through `child`, and exits with its code.
_RUN = """
import asyncio, sys
from raftreg_cli.supervise import child
async def main():
    async with child.started(sys.argv[1:]) as program:
        return await program.wait()
sys.exit(asyncio.run(main()))
"""


async def test_no_program_outlives_its_starter() -> None:
    """The kernel ends the program after its parent was killed with SIGKILL."""
    read_end, write_end = os.pipe()
    program = f"import os, signal; os.write({write_end}, b'r'); signal.pause()"
    starter = (
        "import os, subprocess, sys; from raftreg_cli.supervise import die_with_parent;"
        f"subprocess.Popen(die_with_parent.command([sys.executable, '-c', {program!r}]),"
        f" pass_fds=[{write_end}]).wait()"
    )
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", starter, pass_fds=[write_end]
    )
    os.close(write_end)
    assert await _read(read_end, keep=True) == b"r"
    process.kill()
    await process.wait()
    assert await _read(read_end) == b"", "the program's end of the pipe is closed by its death"


async def test_a_parent_that_is_gone_already() -> None:
    """A program whose parent has died before its start is not started."""
    command = die_with_parent.command([sys.executable, "-c", "print('ran')"])
    command[3] = "1"  # the process id of a parent that is not ours
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    out, _ = await process.communicate()
    assert (out, process.returncode) == (b"", 128 + signal.SIGTERM)


async def test_leaving_the_block_stops_the_program() -> None:
    """A failure beside the program ends it: SIGTERM, then SIGKILL when it does not listen."""
    stubborn = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); print(1, flush=True)"
    seen: list[child.Child] = []
    with contextlib.suppress(RuntimeError):
        async with child.started(
            [sys.executable, "-c", stubborn + "; signal.pause()"], grace_s=0.01
        ) as program:
            seen.append(program)
            raise RuntimeError("something else failed")
    with pytest.raises(ProcessLookupError):
        os.kill(seen[0].pid, 0)


async def _read(descriptor: int, *, keep: bool = False) -> bytes:
    """Reads one byte when there is one, or nothing at the end, without blocking the loop."""
    data = await asyncio.to_thread(os.read, descriptor, 1)
    if not keep:
        os.close(descriptor)
    return data
