"""Transports on real sockets of 127.0.0.0/8 that record all their callbacks."""

import asyncio
import contextlib
import random
import struct
import time
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import msgspec

from raftreg.raft.network.handshake import NONCE_BYTES, Handshake, Mode, Side
from raftreg.raft.network.hello import advertised_address, refusal
from raftreg.raft.network.security import Security
from raftreg.raft.network.transport import Address, PeerTransport, TransportLimits
from raftreg.raft.network.wire import FrameDecoder, Kind, encode_map
from tests.support.waiting import eventually

KEY = b"a key of the cluster"

FAST = TransportLimits(
    ping_s=0.05,
    silence_s_max=0.4,
    connect_s_max=1.0,
    handshake_s_max=0.4,
    backoff_s_min=0.01,
    backoff_s_max=0.05,
)
"""Short intervals, so that what must happen after a while happens soon."""
PATIENT = msgspec.structs.replace(FAST, silence_s_max=30.0, handshake_s_max=30.0)
"""For tests in which no connection may end because the machine is busy."""


class PeerInfo(NamedTuple):
    """State of a peer.

    Attributes:
        address: Address that the node dials, or else the one that the peer advertises.
        hello: Last hello of the peer; None before the first connection.
        connected: Messages can be sent to it.
        inbound: It has a connection to the node.
    """

    address: Address
    hello: dict[str, Any] | None
    connected: bool
    inbound: bool


class Node:
    """Transport that records its callbacks."""

    def __init__(
        self,
        name: str,
        *,
        security: Security | None = None,
        host: str = "127.0.0.1",
        port: int = 0,
        limits: TransportLimits = PATIENT,
        datacenter: str = "dc1",
        **callbacks: Any,
    ) -> None:
        self.name = name
        self.datacenter = datacenter
        self.extra: dict[str, Any] = {}
        self.messages: list[tuple[str, dict[str, Any]]] = []
        self.events: list[tuple[str, str]] = []
        self.hellos: list[tuple[str, dict[str, Any], Address]] = []
        self.errors: list[BaseException] = []
        callbacks.setdefault("on_message", lambda *received: self.messages.append(received))
        callbacks.setdefault("refusal", lambda hello: refusal(self.hello(), hello))
        self.transport = PeerTransport(
            self_id=name,
            bind=Address(host, port),
            security=security or Security.plain(),
            hello=self.hello,
            on_connected=lambda peer: self.events.append(("connected", peer)),
            on_disconnected=lambda peer: self.events.append(("disconnected", peer)),
            on_hello=lambda *told: self.hellos.append(told),
            limits=limits,
            clock=time.perf_counter,
            rng=random.Random(name),
            on_error=self.errors.append,
            **callbacks,
        )

    def hello(self) -> dict[str, Any]:
        """Return this node's hello."""
        address = self.transport.address
        return {
            "id": self.name,
            "name": f"node-{self.name}",
            "datacenter": self.datacenter,
            "host": address.host,
            "port": address.port,
            "version": 1,
            "members": {},
            **self.extra,
        }

    @property
    def address(self) -> Address:
        """Listen address."""
        return self.transport.address

    def peers(self) -> dict[str, PeerInfo]:
        """Return the state of each wanted or connected peer, by id."""
        transport = self.transport
        ids = [*transport._wanted, *transport._outbound, *transport._inbound]
        return {peer_id: self._info(peer_id) for peer_id in dict.fromkeys(ids)}

    def _info(self, peer_id: str) -> PeerInfo:
        transport = self.transport
        outbound, inbound = transport._outbound.get(peer_id), transport._inbound.get(peer_id)
        connection = outbound or inbound
        address = transport._wanted.get(peer_id)
        if address is None and outbound is not None:
            address = transport._dialled_by[outbound].address
        elif address is None and inbound is not None:
            address = advertised_address(inbound.remote, inbound.hello or {})
        assert address is not None
        hello = connection.hello if connection else None
        return PeerInfo(address, hello, outbound is not None, inbound is not None)

    def is_connected(self, *peers: Node) -> bool:
        """Return whether this node can send to all of these nodes."""
        return all(self.transport.connected(peer.name) for peer in peers)


@contextlib.asynccontextmanager
async def running(*nodes: Node) -> AsyncIterator[None]:
    """Start nodes, stop them at the end, and check that no task or connection is left."""
    try:
        for node in nodes:
            await node.transport.start()
        yield
    finally:
        for node in nodes:
            await node.transport.stop()
    for node in nodes:
        assert not node.transport._tasks
        assert not node.transport._connections


async def connect(*nodes: Node) -> None:
    """Connect all nodes with each other, and wait until both ends know it."""
    for node in nodes:
        node.transport.set_peers({other.name: other.address for other in nodes})

    def whole() -> bool:
        infos = [info for node in nodes for info in node.peers().values()]
        return len(infos) == len(nodes) * (len(nodes) - 1) and all(
            info.connected and info.inbound for info in infos
        )

    await eventually(whole)


class RawConnection:
    """Connection whose frames the test writes itself."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer
        self._decoder = FrameDecoder(1 << 20)
        self._frames: list[bytes] = []

    @classmethod
    @contextlib.asynccontextmanager
    async def dial(cls, node: Node) -> AsyncIterator[RawConnection]:
        """Connect to a node."""
        reader, writer = await asyncio.open_connection(node.address.host, node.address.port)
        try:
            yield cls(reader, writer)
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()

    def send(self, payload: bytes) -> None:
        """Send a frame."""
        self.writer.write(struct.pack(">I", len(payload)) + payload)

    async def receive(self) -> bytes:
        """Return the next frame."""
        while not self._frames:
            data = await self._reader.read(65536)
            if not data:
                raise EOFError
            self._frames += self._decoder.feed(data)
        return self._frames.pop(0)

    async def is_hung_up(self) -> bool:
        """Wait until the other side has closed the connection."""
        async with asyncio.timeout(20):
            with contextlib.suppress(ConnectionError):
                while await self._reader.read(65536):
                    pass
        return True

    async def authenticate(self, name: str, key: bytes | None = None) -> Handshake:
        """Complete the handshake as the dialling side, up to the listener's hello."""
        mode = Mode.PLAIN if key is None else Mode.SHARED_KEY
        handshake = Handshake(
            side=Side.DIALLER, mode=mode, self_id=name, key=key, nonce=b"s" * NONCE_BYTES
        )
        while handshake.channel is None or handshake.outgoing:
            for payload in handshake.outgoing:
                self.send(payload)
            handshake.outgoing.clear()
            handshake.receive(await self.receive())
        return handshake

    async def join(self, name: str, key: bytes | None = None) -> Handshake:
        """Become an accepted peer of that name."""
        handshake = await self.authenticate(name, key)
        self.writer.write(seal(handshake, Kind.HELLO, encode_map(hello_of(name))))
        return handshake


def seal(handshake: Handshake, kind: int, body: bytes = b"") -> bytes:
    """Return the next frame of an authenticated connection."""
    assert handshake.channel is not None
    return handshake.channel.seal(kind, body)


def hello_of(name: str, **changed: Any) -> dict[str, Any]:
    """Return a valid hello with the given changes."""
    fields = {"name": name, "datacenter": "dc1", "host": "127.0.0.9", "port": 9, "version": 1}
    return {"id": name, **fields, **changed}


def shared_key(key: bytes) -> Security:
    """Return settings with a shared key that is in no file."""
    return Security(Mode.SHARED_KEY, keys=[key])
