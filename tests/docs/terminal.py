"""The shell of a reader: a new host with only the installed wheel, for the steps of a page.

The host has its own network, processes and name. So a page can use fixed ports, reaches no program
of this machine, and leaves no process behind.
"""

import asyncio
import os
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from tests.docs.page import Step
from tests.support.tools import find, unable
from tests.support.waiting import LIMIT_S, until

_NAMESPACES = (
    "--map-root-user",
    "--net",
    "--uts",
    "--pid",
    "--fork",
    "--mount-proc",
    "--kill-child",
)
_SET_NAME = "python3 -c 'import socket; socket.sethostname(\"host-1\")'"


class Terminal:
    """A running shell. Variables and the directory last from one command to the next.

    The tests reach the files of the shell below `root`.
    """

    def __init__(
        self,
        shell: asyncio.subprocess.Process,
        outputs: Path,
        limit_s: float,
        root: Path = Path("/"),
    ) -> None:
        self._root = root
        self._shell = shell
        self._outputs = outputs
        self._limit_s = limit_s
        self._running: dict[str, Step] = {}  # by process id

    async def follow(self, step: Step) -> None:
        """Run a step, and assert that it has the exit code and the output that the page shows.

        A step that only reads is repeated until it does. The output of a job is awaited. All steps
        that keep running must still run afterwards.
        """
        if step.shell_levels:
            await self._change_shell(step)
            return
        file = self._output(step)
        inside = "/" / file.relative_to(self._root)
        where = f"line {step.line}: {step.command}"
        in_background = step.keeps_running or step.is_job
        script = f"{{ {step.command}\n}} >{inside} 2>&1 </dev/null; echo $?"

        async def as_shown() -> bool:
            code = "0" if in_background else await self.ask(script)
            output = file.read_text()
            assert code == str(step.exit_code), f"{where}\nexit code {code}:\n{output}"
            assert step.accepts(output), f"{where}\nshown:\n{step.shown}printed:\n{output}"
            return True

        if step.keeps_running:
            await self.ask(f": >{inside}; echo")
            pid = await self.ask(f"( {step.command}\n) >{inside} 2>&1 </dev/null & echo $!")
            self._running[pid] = step
        elif step.is_job:
            await self.ask(script)
        if in_background or step.only_reads:
            await until(where, as_shown, limit_s=self._limit_s, poll_s=0.2)
        else:
            await as_shown()
        alive = (await self.ask("echo $(jobs -rp)")).split()
        for pid, each in self._running.items():
            assert pid in alive, f"line {each.line} has ended:\n{self._output(each).read_text()}"

    async def ask(self, script: str) -> str:
        """Run a script that prints one line, and return the line."""
        assert self._shell.stdin is not None
        assert self._shell.stdout is not None
        self._shell.stdin.write(f"{script}\n".encode())
        return (await self._shell.stdout.readline()).decode().strip()

    async def _change_shell(self, step: Step) -> None:
        """Open or close an inner shell. It reads the next commands from the same pipe."""
        before = int(await self.ask("echo $SHLVL"))
        after = await self.ask(f"{step.command}\nset -o pipefail; echo $SHLVL")
        assert after == str(before + step.shell_levels), f"line {step.line}: {step.command} failed"

    def _output(self, step: Step) -> Path:
        return self._outputs / f"line-{step.line}.out"


@asynccontextmanager
async def terminal(
    directory: Path, programs: Path, limit_s: float = LIMIT_S
) -> AsyncIterator[Terminal]:
    """Open a shell in an empty home directory.

    Args:
        directory: Gets the home directory, and a file with the output of each step.
        programs: The first directory of PATH.
        limit_s: Time in which a repeated step must succeed.
    """
    unshare, ip = (find("unshare"), *_NAMESPACES), find("ip")
    _require_namespaces([*unshare, ip, "link", "set", "lo", "up"])
    home = directory / "home"
    home.mkdir()
    path = f"{programs}{os.pathsep}{os.environ['PATH']}"
    shell = await asyncio.create_subprocess_exec(
        *(*unshare, "bash", "-o", "pipefail"),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=home,
        env={"PATH": path, "HOME": str(home), "LANG": "C.UTF-8", "PYTHONUNBUFFERED": "1"},
    )
    try:
        opened = Terminal(shell, directory, limit_s)
        assert await opened.ask(f"{ip} link set lo up && {_SET_NAME}; echo $?") == "0"
        yield opened
    finally:
        shell.kill()
        await shell.communicate()


def _require_namespaces(probe: list[str]) -> None:
    done = subprocess.run(probe, capture_output=True, text=True, check=False)
    if done.returncode:
        unable(f"namespaces are not permitted ({done.stderr.strip()})")
