"""Reads the cluster's list of problems during a run, for `jepsen_like.checkers.problems`."""

import asyncio
from typing import Final

from jepsen_like.checkers.problems import PROBLEMS, Listed, of_hosts
from jepsen_like.environment.api import Environment
from jepsen_like.nemeses.operators import until
from jepsen_like.recorder import Recorder

_INTERVAL_S: Final = 2.0
EMPTY_S_MAX: Final = 60.0


class ProblemWatch:
    """Notes code and subject of each problem, without warnings.

    Args:
        environment: Running hosts.
        recorder: Writes the notes.
        is_on: False reads nothing.
    """

    def __init__(self, environment: Environment, recorder: Recorder, *, is_on: bool) -> None:
        self._environment, self._recorder, self._is_on = environment, recorder, is_on

    async def run(self) -> None:
        """Read the list regularly, until cancelled."""
        while self._is_on:
            await self._read()
            await asyncio.sleep(_INTERVAL_S)

    async def until_empty(self) -> bool:
        """Read until no server or agent has a problem; return False after `EMPTY_S_MAX`."""

        async def is_empty() -> bool:
            found = await self._read()
            return found is not None and not of_hosts(found)

        return not self._is_on or await until(is_empty, EMPTY_S_MAX, 1.0)

    async def _read(self) -> Listed | None:
        """Note the leader's list and return it; None without a response."""
        leader = await self._environment.leader(timeout_s=1.0)
        body = leader and await self._environment.ask(leader, "/v1/problems?stale")
        if not isinstance(body, dict) or "Problems" not in body:
            return None
        found = [
            (each["Code"], each["Subject"]) for each in body["Problems"] if not each["Warning"]
        ]
        self._recorder.note(PROBLEMS, found)
        return found
