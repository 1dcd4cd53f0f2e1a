"""Each connection ends, whenever its dial is cancelled."""

import asyncio
from typing import Any

import pytest
import uvloop

from raftreg.raft.network.connection import Connection
from raftreg.raft.network.handshake import Side
from tests.raft.network.transport_rig import Node, running
from tests.support.waiting import LIMIT_S, eventually


@pytest.mark.parametrize(
    "new_loop", [uvloop.new_event_loop, asyncio.new_event_loop], ids=["uvloop", "asyncio"]
)
def test_a_dial_that_is_cancelled_as_it_succeeds_leaves_nothing(
    monkeypatch: pytest.MonkeyPatch, new_loop: Any
) -> None:
    """Then uvloop closes the socket without a call of `connection_lost`."""
    a, b = Node("a"), Node("b")
    dialled: list[Connection] = []
    made = Connection.connection_made

    def drop_peer(connection: Connection, transport: asyncio.BaseTransport) -> None:
        made(connection, transport)
        if connection.side is Side.DIALLER:
            dialled.append(connection)
            a.transport.set_peers({})

    async def main() -> None:
        async with asyncio.timeout(LIMIT_S), running(a, b):
            a.transport.set_peers({"b": b.address})
            await eventually(lambda: dialled and dialled[0].closed.done())

    monkeypatch.setattr(Connection, "connection_made", drop_peer)
    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())
