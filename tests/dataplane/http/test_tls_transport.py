"""A transport with TLS behaves as one without; nobody gets through who can't prove who it is."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

import pytest
import trustme

from raftreg.tls.transport import TlsChannel, TlsTransport
from tests.support.waiting import eventually


class Talk(asyncio.Protocol):
    """Notes what happens."""

    def __init__(self) -> None:
        self.heard = b""
        self.ended = self.lost = self.paused = False
        self.stays = True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keeps the transport."""
        self.transport = cast(TlsTransport, transport)

    def data_received(self, data: bytes) -> None:
        """Notes it."""
        self.heard += data

    def eof_received(self) -> bool:
        """Notes it, and keeps its own side open if told to."""
        self.ended = True
        return self.stays

    def connection_lost(self, exc: Exception | None) -> None:
        """Notes it."""
        self.lost = True

    def pause_writing(self) -> None:
        """Notes it."""
        self.paused = True

    def resume_writing(self) -> None:
        """Notes it."""
        self.paused = False


@pytest.fixture(scope="module")
def contexts() -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Settings of caller and called."""
    authority = trustme.CA()
    called = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("here").configure_cert(called)
    calling = ssl.create_default_context()  # noqa: TID251
    authority.configure_trust(calling)
    return calling, called


@asynccontextmanager
async def joined(
    calling: ssl.SSLContext, called: ssl.SSLContext, name: str = "here", ours: Talk | None = None
) -> AsyncIterator[tuple[TlsTransport, Talk, Talk]]:
    """A caller's transport, and both protocols."""
    loop = asyncio.get_running_loop()
    theirs, ours = Talk(), ours or Talk()
    accepted = TlsTransport(TlsChannel(called, server=True), lambda: theirs)
    server = await loop.create_server(lambda: accepted, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    channel = TlsChannel(calling, server=False, name=name)
    _, secured = await loop.create_connection(
        lambda: TlsTransport(channel, lambda: ours), "127.0.0.1", port
    )
    try:
        yield secured, ours, theirs
    finally:
        server.close()
        for each in (secured, accepted):
            each.abort()
        await eventually(lambda: accepted._raw.is_closing() and secured._raw.is_closing())
        await asyncio.sleep(0.001)  # they are closed in the loop's next turn


async def test_talk(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    """All that is written arrives, in both directions, and one may end before the other."""
    async with joined(*contexts) as (secured, ours, theirs):
        await secured.ready
        large = bytes(range(256)) * 20_000
        secured.write(b"hello")
        secured.writelines([b" ", b"you"])
        secured.write(large)
        await eventually(lambda: len(theirs.heard) == 9 + len(large))
        assert theirs.heard == b"hello you" + large
        secured.write_eof()
        await eventually(lambda: theirs.ended)
        theirs.transport.write(b"bye")
        theirs.transport.close()
        await eventually(lambda: ours.ended)
        assert ours.heard == b"bye"
        secured.close()
        await eventually(lambda: ours.lost and theirs.lost)


async def test_protocol_that_is_replaced(
    contexts: tuple[ssl.SSLContext, ssl.SSLContext],
) -> None:
    """The new one hears of an end that came with the last bytes for the old one."""
    second = Talk()

    class First(Talk):
        def data_received(self, data: bytes) -> None:
            super().data_received(data)
            self.transport.set_protocol(second)

    async with joined(*contexts, ours=First()) as (secured, ours, theirs):
        await secured.ready
        await eventually(lambda: hasattr(theirs, "transport"))
        theirs.transport._channel.send(b"bye")  # sent with the end, in one piece
        theirs.transport.write_eof()
        await eventually(lambda: ours.ended or second.ended)
        assert (ours.heard, ours.ended, second.ended) == (b"bye", False, True)


async def test_flow(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    """A peer that does not read pauses the writer."""
    async with joined(*contexts) as (secured, ours, theirs):
        await secured.ready
        await eventually(lambda: hasattr(theirs, "transport"))
        theirs.transport.pause_reading()
        while not ours.paused:
            secured.write(bytes(100_000))
        assert secured.get_write_buffer_size() > 0
        theirs.transport.resume_reading()
        await eventually(lambda: not ours.paused)


async def test_stranger(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    """A handshake that fails makes no protocol, at neither end."""
    async with joined(*contexts, name="there") as (secured, ours, theirs):
        with pytest.raises(ssl.SSLCertVerificationError):
            await secured.ready
        assert not hasattr(ours, "transport")
        assert not theirs.heard


async def test_cut_off(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    """An end that is not told by TLS is none: who cuts a connection can't make an answer end."""
    async with joined(*contexts) as (secured, ours, theirs):
        await secured.ready
        await eventually(lambda: hasattr(theirs, "transport"))
        theirs.transport._raw.write_eof()
        await eventually(lambda: ours.lost)
        assert not ours.ended
