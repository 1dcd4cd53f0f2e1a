"""UDP listener of the DNS server on the simulated network, which has no sockets to watch."""

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any

from raftreg.dns.answer import Transport
from raftreg.dns.responder import ClientQuery, Responder

if TYPE_CHECKING:
    from tests.sim.whole.loop import ProcessLoop


class DnsDatagrams(asyncio.DatagramProtocol):
    """Answer the datagrams of a simulated socket."""

    def __init__(self, responder: Responder, loop: ProcessLoop, port: int) -> None:
        self._responder = responder
        self._respond = responder.for_transport(Transport.UDP).respond
        self.transport = loop.machine.network.datagrams(loop, self, ("", port), None)

    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        """Answer a query at once, or once the responder has what it lacks."""
        found = self._respond(data)
        reply = partial(self.transport.sendto, addr=addr)
        if isinstance(found, bytes):
            reply(found)
        elif found is not None:
            self._responder.answer_later(ClientQuery(data, Transport.UDP, addr[0], reply), found)


def listen(responder: Responder, port: int, _: object) -> list[asyncio.DatagramTransport]:
    """Replace `raftreg.dns.datagram.listen`."""
    loop: Any = asyncio.get_running_loop()
    return [DnsDatagrams(responder, loop, port).transport]
