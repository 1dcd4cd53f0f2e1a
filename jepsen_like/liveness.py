"""Records which hosts the registry counts as alive, for `jepsen_like.checkers.liveness`."""

import asyncio
from collections import deque
from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from jepsen_like.checkers.liveness import LIVENESS, Health, Reading
from jepsen_like.client import Client, NoResponse, NotSent
from jepsen_like.recorder import Recorder

_INTERVAL_S: Final = 0.2
#: A server without a leader must not use up a lease: a long gap between reads excuses more deaths.
_TIMEOUT_S: Final = 1.0
_LAST_TIMEOUT_S: Final = 10.0
_PARAMS: Final = {"consistent": "", "filter": 'CheckID == "serfHealth"'}


class LivenessWatch:
    """Reads the checks `serfHealth` again and again, and notes their changes.

    Args:
        client: Sends the reads.
        servers: Names of the servers to ask.
        hosts: Names of the hosts to watch. Without any, nothing is read or noted.
        recorder: Writes the notes.
    """

    def __init__(
        self, client: Client, servers: Iterable[str], hosts: Collection[str], recorder: Recorder
    ) -> None:
        self._client = client
        self._servers = deque(servers)
        self._hosts = hosts
        self._recorder = recorder
        self._before: dict[str, Health] | None = None
        self._before_ns = 0

    async def watch(self) -> None:
        """Read until cancelled."""
        while self._hosts:
            await self.read()
            await asyncio.sleep(_INTERVAL_S)

    async def read(self, *, last: bool = False) -> None:
        """Ask one server after the other until one answers; note a change, and the last read.

        Reads must not overlap.
        """
        for _ in range(len(self._servers) if self._hosts else 0):
            asked_ns = self._recorder.now_ns()
            hosts = await self._ask(self._servers[0], _LAST_TIMEOUT_S if last else _TIMEOUT_S)
            if hosts is not None:
                if last or hosts != self._before:
                    reading = Reading(hosts, self._before_ns, last)
                    self._recorder.note(LIVENESS, msgspec.to_builtins(reading))
                self._before, self._before_ns = hosts, asked_ns
                return
            self._servers.rotate()

    async def _ask(self, server: str, timeout_s: float) -> dict[str, Health] | None:
        """Return the checks by host; None if the server does not tell them."""
        try:
            response = await self._client.request(
                server, "GET", "/v1/health/state/any", params=_PARAMS, timeout_s=timeout_s
            )
        except NotSent, NoResponse:
            return None
        if response.status != 200:
            return None
        return {
            row["Node"]: Health(row["Status"] == "passing", row["ModifyIndex"])
            for row in msgspec.json.decode(response.body)
            if row["Node"] in self._hosts
        }
