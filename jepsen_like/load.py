"""Load of a run: workers that invoke operations one after the other and record the outcomes.

Time and delays come from the running asyncio loop alone, so that the simulator can run the same
workers on its own loop.
"""

import asyncio
from typing import Final

import msgspec

from jepsen_like.client import Client
from jepsen_like.generator import StartTimes, child
from jepsen_like.history import Type
from jepsen_like.recorder import Recorder
from jepsen_like.workloads.base import Completion, Context, Invocation, Workload

SETUP_S_MAX: Final = 60.0
FINAL_OP_S_MAX: Final = 30.0  #: time limit of one final operation with its repetitions
FINAL_S_MAX: Final = 120.0  #: time limit of all of them
_FINAL_PAUSE_S: Final = 0.2  #: between two attempts of a final operation
_ERROR_CHARS_MAX: Final = 300


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """Workers that invoke the operations of a workload.

    Attributes:
        workload: Makes and invokes the operations.
        client: Sends requests to the cluster.
        servers, agents: Names of hosts.
        recorder: Writes the history.
        seed: Random seed of all workers.
        concurrency: Number of workers.
        rate: Operations per second, over all workers.
    """

    workload: Workload
    client: Client
    servers: tuple[str, ...]
    agents: tuple[str, ...]
    recorder: Recorder
    seed: int
    concurrency: int
    rate: float

    async def setup(self) -> bool:
        """Prepare the workload's data; return False when that failed."""
        try:
            async with asyncio.timeout(SETUP_S_MAX):
                await self.workload.setup(self._context(self.concurrency))
        except Exception as error:  # noqa: BLE001  # recorded, and the run is UNKNOWN for it
            self._broken("setup", error)
            return False
        return True

    async def run(self, stop: asyncio.Event) -> None:
        """Invoke operations until `stop` is set; return when all of them have ended."""
        async with asyncio.TaskGroup() as tasks:
            for number in range(self.concurrency):
                tasks.create_task(self._work(number, stop), name=f"worker-{number}")

    async def finish(self, process: int) -> bool:
        """Invoke the final operations, one after the other.

        Args:
            process: Process number above all those that workers have used.

        Returns:
            True if all of them were OK.
        """
        context = self._context(self.concurrency)
        context.process = process
        good = True
        loop = asyncio.get_running_loop()
        end_s = loop.time() + FINAL_S_MAX
        try:
            for invocation in self.workload.final(context):
                limit_s = min(FINAL_OP_S_MAX, max(1.0, end_s - loop.time()))
                good &= await self._insist(context, invocation, loop.time() + limit_s)
        except Exception as error:  # noqa: BLE001  # recorded, and the run is UNKNOWN for it
            self._broken("final", error)
            return False
        return good

    async def _insist(self, context: Context, invocation: Invocation, end_s: float) -> bool:
        """Repeat a final operation until it is OK. Return False if `end_s` comes first."""
        loop = asyncio.get_running_loop()
        while True:
            completion = await self._operate(context, invocation, stride=1)
            if completion.type is Type.OK or invocation.once:
                return True
            if loop.time() + _FINAL_PAUSE_S >= end_s:
                return False
            await asyncio.sleep(_FINAL_PAUSE_S)

    async def _work(self, number: int, stop: asyncio.Event) -> None:
        """Run one worker until `stop`.

        It invokes operations at random times, but never two at once.
        """
        loop = asyncio.get_running_loop()
        context = self._context(number)
        rng = child(self.seed, f"beats/{number}")
        start_times = StartTimes(rng, self.rate / self.concurrency, loop.time())
        while not await _set_before(stop, start_times.after(loop.time())):
            try:
                invocation = self.workload.next(context)
            except Exception as error:  # noqa: BLE001  # ends this worker, not the record of the run
                self._broken("next", error)
                return
            await self._operate(context, invocation, stride=self.concurrency)

    async def _operate(self, context: Context, invocation: Invocation, stride: int) -> Completion:
        """Invoke once and record it. If the outcome is unknown, the worker gets a new process
        number.
        """
        add, process = self.recorder.add, context.process
        f, key = invocation.f, invocation.key
        add(process, Type.INVOKE, f, key=key, value=invocation.value, node=invocation.node)
        completion = await self._invoke(context, invocation)
        add(
            process,
            completion.type,
            f,
            key=key,
            value=completion.value,
            node=completion.node,
            raft_index=completion.raft_index,
            error=completion.error,
        )
        if completion.type is Type.INFO:
            context.process += stride
        return completion

    async def _invoke(self, context: Context, invocation: Invocation) -> Completion:
        """Invoke an operation. A timeout or a bug of the workload makes its outcome unknown."""
        limit_s = self.workload.timeout_s
        try:
            async with asyncio.timeout(limit_s):
                return await self.workload.invoke(context, invocation)
        except TimeoutError:
            error = f"not done within {limit_s:g} s"
        except Exception as fault:  # noqa: BLE001  # recorded, and the run is UNKNOWN for it
            self._broken(f"invoke {invocation.f}", fault)
            error = f"the harness failed: {type(fault).__name__}: {fault}"[:_ERROR_CHARS_MAX]
        return Completion(Type.INFO, value=invocation.value, error=error)

    def _broken(self, what: str, error: Exception) -> None:
        text = f"{type(error).__name__}: {error}"[:_ERROR_CHARS_MAX]
        self.recorder.note("broken", {"what": f"workload: {what}", "error": text})

    def _context(self, number: int) -> Context:
        """Return the context of a worker, with random numbers of its own."""
        return Context(
            client=self.client,
            servers=self.servers,
            agents=self.agents,
            rng=child(self.seed, f"worker/{number}"),
            worker=number,
            process=number,
        )


async def _set_before(event: asyncio.Event, at_s: float) -> bool:
    """Wait until `at_s` on the loop's clock; return True if the event is set before that."""
    try:
        async with asyncio.timeout_at(at_s):
            await event.wait()
    except TimeoutError:
        return False
    return True
