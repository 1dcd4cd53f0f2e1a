"""Real `raftreg lock` commands, whose programs report when they run.

The operation is described in `jepsen_like.checkers.lock_programs`. The number of a worker decides
its lock and its host, agents first; with nine workers, three hosts contend for each lock.
"""

import asyncio
import sys
from contextlib import suppress
from typing import Final

import msgspec

from jepsen_like.checkers.lock_programs import Run, check_lock_programs
from jepsen_like.checkers.verdict import Checker
from jepsen_like.environment.hosts import clean_environment
from jepsen_like.environment.setup import RAFTREG
from jepsen_like.history import Type
from jepsen_like.http import HttpClient
from jepsen_like.workloads.base import Completion, Context, Invocation, Workload

#: Number of holders and further options of each lock.
LOCKS: Final = {
    "semaphore": (2, ""),
    "long-ttl": (1, "--ttl 60s"),
    "no-delay": (1, "--ttl 10s --lock-delay 0 --grace 2s"),
}
#: Ignores SIGTERM, so that it uses its whole grace.
_PROGRAM: Final = """
import signal, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
end_s = time.monotonic() + float(sys.argv[1])
while (now_s := time.monotonic()) < end_s:
    print(now_s, flush=True)
    time.sleep(0.1)
"""
#: Long enough to outlast a lease and a lock delay in many runs.
_RUN_S: Final = (15, 40)
_WAIT: Final = "15s"
_RETRY_S: Final = 1.0
_WARM_UP_S: Final = 30.0


class LockPrograms(Workload):
    """Programs run under `raftreg lock` with several options, and must not overlap."""

    name = "lock-programs"
    agents = 3
    processes = True
    rules = 'session_prefix "" { policy = "write" }'
    timeout_s = 120.0

    def __init__(self) -> None:
        self._has_run = asyncio.Event()

    async def warm_up(self) -> None:
        """Wait for the first program: the commands take seconds to start."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._has_run.wait(), _WARM_UP_S)

    def next(self, context: Context) -> Invocation:
        """Return the next run of a worker; the value is its length in seconds."""
        hosts = (*context.agents, *context.servers)
        host, lock = divmod(context.worker, len(LOCKS))
        return Invocation(
            "run", list(LOCKS)[lock], context.rng.randint(*_RUN_S), hosts[host % len(hosts)]
        )

    async def invoke(self, context: Context, invocation: Invocation) -> Completion:
        """Run the command until it and its program have ended."""
        assert isinstance(context.client, HttpClient)
        key, node = str(invocation.key), str(invocation.node)
        (limit, options), endpoint = LOCKS[key], context.client.endpoint(node)
        process = await asyncio.create_subprocess_exec(
            *(*RAFTREG, "lock", "--http-addr", f"{endpoint.address}:{endpoint.http_port}"),
            *("--wait", _WAIT, "-n", str(limit), *options.split(), f"jepsen/programs/{key}"),
            *("--", sys.executable, "-ISc", _PROGRAM, str(invocation.value)),
            env=clean_environment() | {"RAFTREG_HTTP_TOKEN": endpoint.token},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        assert process.stdout is not None
        try:
            if first := await process.stdout.readline():
                self._has_run.set()
            output, errors = await process.communicate()
        finally:
            with suppress(ProcessLookupError):
                process.kill()
        error = errors.decode(errors="replace").strip()[-300:] or None
        if times := (first + output).split():
            run = Run(limit, float(times[0]), float(times[-1]), lost=process.returncode != 0)
            return Completion(Type.OK, msgspec.to_builtins(run), node, error=error)
        await asyncio.sleep(_RETRY_S)
        return Completion(Type.FAIL, node=node, error=error)

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.lock_programs`."""
        return check_lock_programs
