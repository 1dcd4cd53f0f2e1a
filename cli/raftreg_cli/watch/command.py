"""`raftreg watch`: runs a program after each change of data in the registry."""

import asyncio
from contextlib import aclosing
from typing import Any

import click
import msgspec

from raftreg.problems.work import AT_CHANGES, attempt, note
from raftreg.runtime import stderr
from raftreg_cli.call import Call, in_datacenter, with_patient_client
from raftreg_cli.durations import Duration
from raftreg_cli.harms import harmless
from raftreg_cli.hidden_rows import warn_of_old_copy
from raftreg_cli.kv.names import keep_slash_option, meant
from raftreg_cli.processes import process
from raftreg_cli.supervise.invoke import Ended, invoke
from raftreg_cli.watch.plan import Kind, Pending, WatchOptions, blocking_read, check


@click.command()
@click.option(
    "--type",
    "kind",
    type=click.Choice([kind.value for kind in Kind]),
    required=True,
    help="Kind of data to watch.",
)
@click.option("--key", default="", help="Key to watch (type key).")
@click.option("--prefix", default="", help="Prefix of the keys to watch (type keyprefix).")
@keep_slash_option
@click.option("--service", default="", help="Service to watch (types service and checks).")
@click.option(
    "--tag", "tags", multiple=True, help="Only instances with this tag (type service). Repeatable."
)
@click.option("--passing-only", is_flag=True, help="Only healthy instances (type service).")
@click.option(
    "--state",
    default="",
    type=click.Choice(["", "any", "passing", "warning", "critical"]),
    help="Only checks in this state (type checks).",
)
@click.option("--name", default="", help="Only events of this name (type event).")
@click.option("--once", is_flag=True, help="Run the handler once and exit with its code.")
@click.option(
    "--handler-timeout",
    "handler_timeout_s",
    type=Duration(above_zero=True, bare=True),
    help="Stop a handler that runs longer (default: no limit).",
)
@click.argument("handler", nargs=-1, type=click.UNPROCESSED)
@harmless
@in_datacenter
@with_patient_client
async def watch(
    call: Call,
    /,
    kind: str,
    once: bool,
    handler_timeout_s: float | None,
    handler: tuple[str, ...],
    **given: Any,
) -> int:
    """Run HANDLER now and after each change, with the data as JSON on stdin.

    \b
    raftreg watch --type service --service web --passing-only -- ./update-backends
    raftreg watch --type key --key config/limit

    The JSON is that of the HTTP API; for `key` it is the entry or null, for `event` the new
    events. The environment variables RAFTREG_INDEX and CONSUL_INDEX hold its index. Runs do not
    overlap: changes during a run are combined for the next one. Without HANDLER the JSON is
    printed, one line for each change. While the registry can't be reached, HANDLER does not run.
    Exit code 3, without a run, when the data is empty because the token may not read it.
    """  # noqa: D301  # click reads the \b
    options = WatchOptions(kind=Kind(kind), **given)
    check(options)
    key, prefix = await meant(call, options.key), await meant(call, options.prefix)
    options = msgspec.structs.replace(options, key=key, prefix=prefix)
    stderr.write_in_background()
    watcher = _Watcher(call, options, handler, handler_timeout_s)
    running = asyncio.current_task()
    if running is None:
        raise RuntimeError("a command runs in a task")

    def stop() -> None:
        running.cancel()

    with process.stop_on_signals(_nothing, on_stop=stop) as stopped:
        try:
            return await watcher.run(once=once)
        except asyncio.CancelledError:
            if not stopped.is_set():
                raise
            return 0


def _nothing() -> None:
    """Do nothing on SIGHUP."""


class _Watcher:
    """Runs the handler for changes of one read, with the newest data each time.

    Args:
        call: The running command.
        options: Data to watch.
        handler: Program and arguments; () prints the data instead.
        timeout_s: Time limit of a run; None: no limit.
    """

    def __init__(
        self, call: Call, options: WatchOptions, handler: tuple[str, ...], timeout_s: float | None
    ) -> None:
        self._call = call
        self._read = blocking_read(options)
        self._handler = handler
        self._timeout_s = timeout_s
        self._pending = Pending(options.kind)
        self._arrived = asyncio.Event()

    async def run(self, *, once: bool) -> int:
        """Run the handler after each change, or once; return its exit code."""
        async with asyncio.TaskGroup() as group:
            following = group.create_task(
                self._follow(self._call.client.timeout_s if once else None)
            )
            while True:
                await self._arrived.wait()
                self._arrived.clear()
                while self._pending:
                    with attempt("The handler", lambda: bool(self._pending)):
                        code = await self._handle(*self._pending.take())
                    if once:
                        following.cancel()
                        return code

    async def _follow(self, patience_s: float | None) -> None:
        """Collect the changes for `run`.

        Without `patience_s`, a registry that can't be reached is no error.
        """
        async with aclosing(self._read.watch(self._call.client, patience_s)) as changes:
            async for change in changes:
                self._pending.add(change.index, change.value)
                self._arrived.set()

    async def _handle(self, index: int, value: Any) -> int:
        """Run the handler with the data on stdin, or print the data. Return the exit code."""
        warn_of_old_copy(self._call.client)
        data = msgspec.json.encode(value)
        if not self._handler:
            click.echo(data)
            return 0
        ended = await invoke(
            self._handler,
            stdin=data + b"\n",
            extra_env={"RAFTREG_INDEX": str(index), "CONSUL_INDEX": str(index)},
            timeout_s=self._timeout_s,
        )
        note("The handler", ended.failure(self._handler[0]), AT_CHANGES)
        if problem := _problem(ended):
            click.echo(f"raftreg watch: the handler {problem}", err=True)
        return ended.code


def _problem(ended: Ended) -> str:
    """Describe how a handler failed; "" if it succeeded."""
    if ended.timed_out:
        return "was stopped at its time limit"
    return f"ended with code {ended.code}: {ended.output}".rstrip(": ") if ended.code else ""
