"""Hedged attempts: a late one goes on beside the next, and the first outcome counts.

A short time limit leaves a dead server quickly, but alone it would never let a slow one finish
(Dean and Barroso, "The Tail at Scale", CACM 2013).
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Self

from raftreg.runtime.tracebacks import without_frames


class Late(Exception):
    """No attempt has an outcome yet."""


class Hedge[T]:
    """The attempts of one operation. The end of `async with` cancels those that still run.

    Args:
        attempt: Makes an attempt at a server.
        is_final: Returns whether an error is the outcome of the operation, not only of its attempt.
        per_server_max: Attempts that may run at one server.
    """

    def __init__(
        self,
        attempt: Callable[[str], Awaitable[T]],
        is_final: Callable[[Exception], bool],
        per_server_max: int,
    ) -> None:
        self._attempt = attempt
        self._is_final = is_final
        self._per_server_max = per_server_max
        self._servers: dict[asyncio.Task[T], str] = {}
        self._decided: asyncio.Task[T] | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._cancel_others()
        ended = asyncio.gather(*self._servers, return_exceptions=True)  # retrieves the errors
        tasks, self._servers, self._decided = self._servers, {}, None  # their errors refer to this
        if not all(task.done() for task in tasks):  # it would cost two turns of the loop
            await ended

    async def add(self, server: str, wait_s: float) -> T:
        """Start an attempt if the server has room for one, and return the first result of any.

        Raises:
            Late: There is no outcome after `wait_s`.
            Exception: A final error, or the error of the last attempt that ran at this server.
        """
        tasks = [task for task, at in self._servers.items() if at == server and not task.done()]
        if self._decided is None and len(tasks) < self._per_server_max:
            tasks.append(asyncio.get_running_loop().create_task(self._run(server)))
            self._servers[tasks[-1]] = server
        if tasks:
            await asyncio.wait(tasks, timeout=wait_s)  # an outcome ends them all
        if self._decided is None and not all(task.done() for task in tasks):
            raise Late
        return (self._decided or tasks[-1]).result()

    async def _run(self, server: str) -> T:
        try:
            result = await self._attempt(server)
        except Exception as error:
            if self._is_final(without_frames(error)):
                self._decide()
            raise
        self._decide()
        return result

    def _decide(self) -> None:
        # At once, so that no second attempt succeeds, whose result nobody would close.
        self._decided = asyncio.current_task()
        self._cancel_others()

    def _cancel_others(self) -> None:
        for task in self._servers:
            if task is not self._decided:
                task.cancel()
