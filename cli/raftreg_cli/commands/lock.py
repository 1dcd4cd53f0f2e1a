"""`raftreg lock`: runs a program while holding a lock."""

import asyncio
import math
import os
import sys
from asyncio.subprocess import Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import click
from msgspec.structs import replace

from raftreg.client.api import RegistryClient
from raftreg.client.lock import LOCK_FLAGS, BaseLock, LockOptions
from raftreg.client.semaphore import HOLDERS_MAX, remove_unused
from raftreg.errors import LockLost, RaftregError
from raftreg.runtime.clock import new_id
from raftreg_cli.call import Call, with_client
from raftreg_cli.durations import Duration
from raftreg_cli.harms import harmless
from raftreg_cli.sigterm import cancelled_by_sigterm
from raftreg_cli.supervise import child, lock_guard
from raftreg_cli.values import not_blank

CLEAN_UP_TIMEOUT_S = 3.0
_HAND_OVER_S = 15.0
_HELD = "CONSUL_LOCK_HELD"


@click.command()
@click.option("--name", default="", help="Name of the session, shown in lists.")
@click.option(
    "-n",
    "limit",
    type=click.IntRange(1, HOLDERS_MAX),
    default=1,
    show_default=True,
    help="Number of holders at a time. More than one makes it a semaphore.",
)
@click.option(
    "--wait",
    "wait_s",
    type=Duration(bare=True),
    help="Maximum time to wait for the lock (default: no limit). 0: try once.",
)
@click.option(
    "--try",
    "try_s",
    type=Duration(),
    help="The same as --wait, for command lines written for `consul lock`.",
)
@click.option(
    "--hold",
    "hold_s",
    type=Duration(bare=True),
    default=0.0,
    help="Keep the lock for at least this time, also if the program ends sooner. Then a host "
    "that starts a cron job a little later does not run it again.",
)
@click.option(
    "--ttl",
    "ttl_s",
    type=Duration(10, 86_400, bare=True),
    default="15s",
    show_default=True,
    help="Session TTL. Without a renewal the lock counts as lost after this time (at most 54s "
    "less --grace), and is released after twice this time.",
)
@click.option(
    "--lock-delay",
    "lock_delay_s",
    type=Duration(0, 60, bare=True),
    default="15s",
    show_default=True,
    help="Least time from the end of the session to the next holder. It is raised to cover --ttl "
    "and --grace.",
)
@click.option(
    "--grace",
    "grace_s",
    type=Duration(bare=True),
    default="5s",
    show_default=True,
    help="Time between SIGTERM and SIGKILL when the lock is lost; at most 44s are granted.",
)
@click.option(
    "--hand-over",
    "hand_over_s",
    type=Duration(bare=True),
    help="Time for the program to end by itself after `raftreg maint` has taken out this host.  "
    "[default: 15s; no limit with --wait or --hold]",
)
@click.option("--ignore-maint", is_flag=True, help="Take and keep the lock during maintenance.")
@click.option(
    "--monitor-retry",
    "retries",
    type=click.IntRange(min=0),
    metavar="N",
    help="Seconds after which the lock counts as lost when its key can't be read.  [default: no "
    "limit while the session is renewed]",
)
@click.option(
    "--child-exit-code/--no-child-exit-code",
    "pass_code",
    default=True,
    show_default=True,
    help="Exit with the program's code, or always with 0.",
)
@click.argument("prefix", type=not_blank)
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@harmless
@with_client
async def lock(
    call: Call,
    /,
    limit: int,
    pass_code: bool,
    hold_s: float,
    hand_over_s: float | None,
    prefix: str,
    command: tuple[str, ...],
    **given: Any,
) -> int:
    """Run a program while holding the lock PREFIX/.lock, or with -n one of N permits.

    \b
    raftreg lock service/backup -- ./backup --all
    raftreg lock --try 0s --hold 1m service/cron -- ./job        # once, on one of many hosts
    raftreg lock -n 3 service/encoding -- ./encode film.mkv
    raftreg lock service/report -- sh -c 'collect | mail ops'    # no shell unless you name one

    Waits for the lock, holds it while the program runs, and exits with the program's code. If the
    lock is lost, the program and the processes that it started get SIGTERM, then SIGKILL, before
    the next holder starts; the exit code is 5. They also end when this process dies. `consul lock`
    uses the same keys, so both exclude each other. The program's environment contains
    CONSUL_LOCK_HELD=true and RAFTREG_FENCING_TOKEN, a number that grows with each holder.

    A host in maintenance takes no lock, and hands its locks over: the program is ended as after a
    loss, and the next holder starts at once.
    """  # noqa: D301  # click reads the \b
    # A program under another lock must be able to finish.
    hand_over = not (given.pop("ignore_maint") or _HELD in os.environ)
    options = replace(_options(prefix, **given), hand_over=hand_over)
    if hand_over_s is None:  # no other host stands by to go on with such a job
        hand_over_s = math.inf if hold_s or options.wait_s is not None else _HAND_OVER_S
    held = _lock(call.client, prefix, limit, options)
    with cancelled_by_sigterm():  # a running program gets the signal instead
        code = await _run(held, command, hold_s, hand_over_s)
    await _clean_up(call.client, prefix, limit)
    return code if pass_code else 0


def _options(
    prefix: str,
    *,
    name: str,
    wait_s: float | None,
    try_s: float | None,
    ttl_s: float,
    lock_delay_s: float,
    grace_s: float,
    retries: int | None,
) -> LockOptions:
    """Convert the command's options. `--try` is another name of `--wait`."""
    if try_s is not None:
        if wait_s is not None:
            raise click.UsageError("--try and --wait are the same option: give one of them")
        wait_s = try_s
    return LockOptions(
        ttl_s=ttl_s,
        lock_delay_s=lock_delay_s,
        grace_s=grace_s,
        wait_s=wait_s,
        session_name=name or f"lock {prefix}",
        monitor_patience_s=None if retries is None else float(retries),
    )


def _lock_key(prefix: str) -> str:
    return f"{prefix.strip('/')}/.lock"


def _lock(client: RegistryClient, prefix: str, limit: int, options: LockOptions) -> BaseLock:
    """Return the lock, or a semaphore if it may have more than one holder."""
    if limit == 1:
        return client.lock(_lock_key(prefix), options)
    return client.semaphore(prefix, limit, options)


async def _run(lock: BaseLock, command: tuple[str, ...], hold_s: float, hand_over_s: float) -> int:
    """Acquire the lock, run the program, and release the lock. Return the program's exit code."""
    now, code = asyncio.get_running_loop().time, None
    mark = f"RAFTREG_LOCK_{new_id().replace('-', '')}"
    try:
        # The guard starts first: the wait for the lock may outlast this installation.
        async with _guard(mark, lock.timing.grace_s) as guard, lock as held:
            until_s = now() + hold_s
            program = await _run_program(held, command, guard, mark, hand_over_s)
            _dismiss(guard)
            code = await program.wait()
            await program.note_end(command[0])
            if hold_s and not program.ending:
                with cancelled_by_sigterm():
                    await asyncio.sleep(until_s - now())
    except LockLost as error:
        if code is None or not hold_s:
            raise
        click.echo(f"Warning: the program has ended, but during --hold {error.message}", err=True)
    return code


async def _run_program(
    held: BaseLock, command: tuple[str, ...], guard: Process, mark: str, hand_over_s: float
) -> child.Child:
    """Run the program until it has ended."""
    grace_s = held.timing.grace_s
    environment = {
        _HELD: "true",
        "RAFTREG_FENCING_TOKEN": str(held.fencing_token),
        mark: "1",
    }
    async with child.started(command, extra_env=environment, grace_s=grace_s) as program:
        if guard.stdin and not guard.stdin.is_closing():
            guard.stdin.write(b"%d\n" % program.pid)
        family = lock_guard.Family(program.pid, mark)
        try:
            async with held.until_drained(hand_over_s):
                await program.wait()
        finally:
            # A program that ends by itself may have started a daemon on purpose.
            if program.running or program.ending:
                await asyncio.to_thread(family.end, grace_s)
    return program


@asynccontextmanager
async def _guard(mark: str, grace_s: float) -> AsyncIterator[Process]:
    """Run the process that ends the program if this process is killed."""
    guard = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", lock_guard.__file__, mark, str(grace_s)),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.DEVNULL,
        start_new_session=True,  # signals from the terminal are not for it
    )
    try:
        yield guard
    finally:
        _dismiss(guard)
        await guard.wait()


def _dismiss(guard: Process) -> None:
    with suppress(ProcessLookupError):
        guard.kill()


async def _clean_up(client: RegistryClient, prefix: str, limit: int) -> None:
    """Delete the key of an unused lock, as `consul lock` does; ignore failures."""
    with suppress(RaftregError, TimeoutError):
        async with asyncio.timeout(CLEAN_UP_TIMEOUT_S):
            if limit > 1:
                await remove_unused(client, prefix)
                return
            entry = await client.kv.get(_lock_key(prefix))
            if entry is not None and entry.session is None and entry.flags == LOCK_FLAGS:
                await client.kv.delete(entry.key, cas=entry.modify_index)
