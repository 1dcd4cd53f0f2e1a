"""Carries out faults that only the parent process of a program can: `kill` and `pause`.

`raftreg run` and `raftreg proxy` keep a request for orders open at the agent of this host. An order
holds for ten seconds at most, and nothing here prolongs it.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
import structlog

from raftreg.core.config.entries.chaos import FaultKind
from raftreg.errors import Forbidden, NotFound, RaftregError
from raftreg.mesh.chaos.orders import REFUSED_S, RETRY_S, WAIT_S, Order, OrderTable
from raftreg.runtime.clock import Clock
from raftreg.runtime.late_imports import NotLoaded, late_import
from raftreg_cli.supervise.child import Child
from raftreg_cli.supervise.restarts import is_restarted

if TYPE_CHECKING:
    from raftreg_cli.supervise.pause import Pause

#: Experiments that have killed a program; older ones are over.
KILLED_MAX: Final = 100
#: Interval at which the program is searched for parts of raftreg.
SEARCH_S: Final = 10.0

_log = structlog.get_logger(__name__)


class OrderFollower:
    """Follows the orders for one program.

    Args:
        ask: Sends a GET request for `ORDERS_PATH` with these parameters to the agent of this host,
            once, and returns the body of the response.
        clock: Source of time.
        instance: Returns the id of the service instance; "" while it is unknown.
        command: The program and its arguments.
        program: Returns the running program; None between two starts.
        restarts: This process starts the program again after it was killed.
    """

    def __init__(
        self,
        ask: Callable[[Mapping[str, str]], Awaitable[bytes]],
        clock: Clock,
        instance: Callable[[], str],
        command: Sequence[str],
        program: Callable[[], Child | None],
        *,
        restarts: bool,
    ) -> None:
        self._ask_agent = ask
        self._clock = clock
        self._instance = instance
        self._program = program
        self._command = command
        self._restarts = restarts
        self._able = ""
        self._host_agrees = False
        self._orders = OrderTable(())
        self._killed: list[str] = []
        self._pause: Pause | None = None
        #: Number of the program that was searched last, the result, and the time until it holds.
        self._searched: tuple[int, bool, float] = (0, False, 0.0)

    async def run(self) -> None:
        """Follow the orders until cancelled. Then the program is not paused.

        Return at once if the program is `raftreg run` or `raftreg proxy`, which follows the orders.
        """
        if is_raftreg(self._command):
            return
        kinds = {FaultKind.PAUSE}
        if self._restarts or await is_restarted():
            kinds.add(FaultKind.KILL)
        self._able = ",".join(sorted(each.value for each in kinds))
        self._orders = OrderTable(kinds)
        async with asyncio.TaskGroup() as tasks:
            try:
                while True:
                    try:
                        wait_s = await self._step(tasks)
                    except (OSError, NotLoaded, msgspec.MsgspecError) as error:  # not fatal
                        _log.warning("orders_not_followed", reason=str(error))
                        wait_s = RETRY_S
                    await asyncio.sleep(wait_s)
            finally:
                if self._pause is not None:
                    await self._pause.end()

    async def _step(self, tasks: asyncio.TaskGroup) -> float:
        """Ask for orders once, and carry them out. Return the time until the next request."""
        asked_s, wait_s = self._now(), 0.0
        if not self._instance():
            return RETRY_S
        try:
            if not self._host_agrees:  # ask first: the search below lists all processes of the host
                await self._ask_agent({"instance": self._instance()})
                self._host_agrees = True
            if await self._holds_raftreg():  # then this process can't carry out any order
                self._orders.replace((), asked_s)
                wait_s = RETRY_S
            else:
                self._orders.replace(await self._ask(), asked_s)
        except Forbidden, NotFound:  # the host has not agreed, or this program is not on it
            self._host_agrees = False
            self._orders.replace((), asked_s)
            wait_s = REFUSED_S
        except RaftregError:  # the present orders hold until their end
            wait_s = RETRY_S
        await self._carry_out(self._orders.at(self._now()), tasks)
        return wait_s

    async def _holds_raftreg(self) -> bool:
        """Return whether the program is spared, by a search in the last `SEARCH_S`."""
        program = self._program()
        if program is None:
            return False
        pid, found, until_s = self._searched
        if pid != program.pid or self._now() >= until_s:
            found = await asyncio.to_thread(holds_raftreg, program.pid)
            self._searched = program.pid, found, self._now() + SEARCH_S
        return found

    async def _ask(self) -> list[Order]:
        known = ",".join(each.experiment for each in self._orders.at(self._now()))
        params = {
            "instance": self._instance(),
            "able": self._able,
            "known": known,
            "wait": f"{WAIT_S:g}s",
        }
        return msgspec.json.decode(await self._ask_agent(params), type=list[Order])

    async def _carry_out(self, orders: Sequence[Order], tasks: asyncio.TaskGroup) -> None:
        """Kill or pause the program as ordered. One that is ending is left alone."""
        program = self._program()
        if program is None or program.ending:
            orders = ()
        for order in orders:
            if order.fault.kind is FaultKind.KILL and order.experiment not in self._killed:
                self._killed = [*self._killed[-KILLED_MAX:], order.experiment]
                await self._kill(program, order)
        pauses = [each.for_ms / 1000 for each in orders if each.fault.kind is FaultKind.PAUSE]
        await self._keep_pause(program, self._now() + max(pauses, default=0.0), tasks)

    async def _keep_pause(
        self, program: Child | None, until_s: float, tasks: asyncio.TaskGroup
    ) -> None:
        """Begin, prolong or end the pause of the program."""
        ends = until_s <= self._now()
        if self._pause is not None:
            if not ends and self._pause.lasts:
                self._pause.prolong(until_s)
                return
            await self._pause.end()
            self._pause = None
        if ends or program is None or await self._is_spared(program):
            return
        with late_import("the guard of a pause"):
            from raftreg_cli.supervise.pause import Pause  # noqa: PLC0415  # imports psutil
        _log.warning("program_paused", instance=self._instance())
        self._pause = await Pause.begin(program.pid, until_s, tasks)

    async def _kill(self, program: Child | None, order: Order) -> None:
        """Kill the program, unless it is spared or the agent can't be told.

        The agent is told before: this process may end with the program. Without its report the
        experiment counts as not carried out.
        """
        if program is None or await self._is_spared(program):
            return
        try:
            await self._ask_agent({"instance": self._instance(), "killed": order.experiment})
        except RaftregError as error:
            _log.warning("program_not_killed", instance=self._instance(), reason=error.message)
            return
        _log.warning("program_killed", instance=self._instance(), experiment=order.experiment)
        program.send(signal.SIGKILL)

    async def _is_spared(self, program: Child) -> bool:
        """Return whether the program must not be hit, and log that."""
        spared = await asyncio.to_thread(holds_raftreg, program.pid)
        if spared:
            _log.warning("program_spared", instance=self._instance(), reason="it runs raftreg")
        return spared

    def _now(self) -> float:
        return self._clock.monotonic()


def holds_raftreg(pid: int) -> bool:
    """Return whether a program is a part of raftreg, or has started one, such as a sidecar.

    These are never hit. True also if its processes can't be listed. Raises `NotLoaded`.
    """
    with late_import("psutil"):
        import psutil  # noqa: PLC0415  # only on hosts that allow experiments
    try:
        root = psutil.Process(pid)
        lines = [each.cmdline() for each in (root, *root.children(recursive=True))]
    except psutil.Error:
        return True
    return any(map(is_raftreg, lines))


def is_raftreg(command: Sequence[str]) -> bool:
    """Return whether a command line starts a part of raftreg."""
    return any(
        Path(word).name == "raftreg" or word.startswith("raftreg_cli") for word in command[:4]
    )
