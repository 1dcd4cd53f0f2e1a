"""Messages between servers over authenticated connections.

Connections are simplex: messages from A to B use the connection that A opened. Each server can
therefore tell from its own dial whether it can reach a peer, and no tie has to be broken when both
dial at once. On a connection::

    dialler                       listener
    greeting  ------------------>            handshake.py; with TLS inside it
              <------------------  greeting
    proof     ------------------>            shared key only
              <------------------  proof
              <------------------  hello     name and address of the listener
    hello     ------------------>            only if the dialler keeps this connection
    messages, pings ------------>
              <------------------  pongs, hellos when they change

The listener sends its hello first. The dialler can then drop a connection to itself, to a peer that
is already connected through another address, or to a refused peer, before it replaces anything.

Each IP address of a host name is dialled by itself (`names.py`). Connections follow a change of
the keys or CAs (`rotation.py`).

Invalid data from a peer closes its connection and affects nothing else. Each queue has a limit:
beyond it `send` returns False and drops the message, since Raft repeats what matters.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any, Final

import structlog

from raftreg.errors import RaftregError
from raftreg.raft.network.connection import Connection, Disconnected
from raftreg.raft.network.credentials import Credentials
from raftreg.raft.network.dialler import Dialler, Redundant, SelfConnected
from raftreg.raft.network.handshake import MAC_BYTES, Handshake, Side
from raftreg.raft.network.hello import HelloExchange, advertised_address
from raftreg.raft.network.listener import Listener
from raftreg.raft.network.names import Names
from raftreg.raft.network.peer_errors import PeerErrorLog
from raftreg.raft.network.peers import Address, TransportLimits
from raftreg.raft.network.rotation import Rotation
from raftreg.raft.network.security import Security
from raftreg.raft.network.wire import (
    Kind,
    Message,
    OversizeFrame,
    WireError,
    decode_map,
    decode_message,
    encode_message,
)

log = structlog.get_logger(__name__)

_FLUSH_S_MAX: Final = 0.5


class Unwanted(RaftregError):
    """This server closed the connection although the peer did nothing wrong."""


class Withdrawn(RaftregError):
    """This server closed a connection that may rest on a key or CA that it no longer accepts."""

    code = "credentials_withdrawn"


#: Normal reasons to close a connection: neither counted nor logged.
_EXPECTED: Final = (Unwanted, Redundant, SelfConnected)


class PeerTransport:
    """Exchanges messages with the other servers. All methods belong to the event loop's thread.

    Callbacks run on the event loop, must not block, and are not called after `stop` has begun.

    Args:
        self_id: Id of this server.
        bind: Listen address; port 0 takes a free port, see `address`.
        security: Authentication of the servers.
        hello: Returns this server's hello; see `hello.py` for the required fields.
        refusal: Returns why a peer is refused because of its hello, or None to accept it. The
            field "remote" is added: "host:port" of the connection's other end.
        on_message: Receives (peer id, message).
        on_progress: Receives the id of a peer whenever a part of a long message has arrived.
        on_connected: Receives the id of a peer once messages can be sent to it.
        on_disconnected: Receives the id of a peer once messages can no longer be sent to it.
        on_hello: Receives (peer id, hello, advertised address) for each hello, before
            `on_connected` and before the first message.
        on_error: Receives each exception that a callback or a background task raises.
        limits: See `TransportLimits`.
        clock: Monotonic seconds.
        rng: Source of the jitter between dials.

    Attributes:
        address: Listen address; its port is the real one after `start`.
        counters: Number of events since the start, by name.
        credentials: The keys or CAs of this server and of the connected peers, as a text for each
            id; updated at each ping, and empty without authentication.
    """

    def __init__(  # noqa: PLR0913 - callbacks, all by keyword
        self,
        *,
        self_id: str,
        bind: Address,
        security: Security,
        hello: Callable[[], dict[str, Any]],
        refusal: Callable[[dict[str, Any]], str | None],
        on_message: Callable[[str, Message], None],
        on_progress: Callable[[str], None] = lambda _: None,
        on_connected: Callable[[str], None],
        on_disconnected: Callable[[str], None],
        on_hello: Callable[[str, dict[str, Any], Address], None],
        on_error: Callable[[BaseException], None],
        limits: TransportLimits,
        clock: Callable[[], float],
        rng: random.Random,
    ) -> None:
        self.address = bind
        self._peer_errors = PeerErrorLog(limits.log_interval_s, clock)
        self.counters = self._peer_errors.counters
        self.credentials: dict[str, str] = {}
        self._self_id = self_id
        self._security = security
        self._rotation = Rotation(security, limits.withdrawn_s_max, clock)
        self._on_message = on_message
        self._on_progress = on_progress
        self._on_connected = on_connected
        self._on_disconnected = on_disconnected
        self._on_hello = on_hello
        self._on_error = on_error
        self._limits = limits
        self._clock = clock
        self._rng = rng
        self._hellos = HelloExchange(
            describe=lambda: hello() | security.credentials.hello_fields(),
            refusal=refusal,
            security=security,
            size_bytes_max=limits.hello_bytes_max,
            on_error=self._report,
        )
        self._running = False
        self._stopped = False
        self._listener: Listener | None = None
        self._liveness_timer: asyncio.TimerHandle | None = None
        self._liveness_checked_at_s = 0.0
        self._tasks: set[asyncio.Task[None]] = set()
        self._wanted: dict[str, Address] = {}
        self._seeds: frozenset[Address] = frozenset()
        self._seeks = True
        self._names = Names(
            pause=self._until_lookup,
            in_use=self._is_in_use,
            on_change=self._update_diallers,
            on_failure=self._note,
            spawn=self._spawn,
        )
        self._diallers: dict[Address, Dialler] = {}
        self._dialled_by: dict[Connection, Dialler] = {}
        self._connections: set[Connection] = set()
        self._outbound: dict[str, Connection] = {}
        self._inbound: dict[str, Connection] = {}

    # --- start and stop

    async def start(self) -> None:
        """Listen, and connect to the wanted peers.

        Raises:
            BindFailed: The listen address can't be used.
        """
        listener = Listener(
            limits=self._limits,
            make_connection=self._make_accepted,
            tls_context=lambda: self._security.tls_context(Side.LISTENER),
            inbound_count=self._inbound_count,
            give_up=self._give_up,
            refused=self._note,
            spawn=self._spawn,
        )
        self.address = await listener.start(self.address)
        self._listener = listener
        self._running = True
        self._liveness_checked_at_s = self._clock()
        self._schedule_liveness_check()
        self._update_diallers()

    async def stop(self) -> None:
        """Send queued messages for at most half a second, then close everything.

        They may still be lost: data that arrives during the close resets the connection.
        """
        self._running = False
        self._stopped = True
        if self._liveness_timer is not None:
            self._liveness_timer.cancel()
        if self._listener is not None:
            self._listener.close()
        reason = Unwanted("this server is stopping")
        for connection in list(self._connections):
            connection.close(reason)
        for task in list(self._tasks):
            task.cancel()
        if self._tasks:
            await asyncio.wait(list(self._tasks))
        await self._await_closed()
        for connection in list(self._connections):
            connection.abort(reason)
        await self._await_closed()

    async def _await_closed(self) -> None:
        """Wait until all sockets are closed, for `_FLUSH_S_MAX` at most."""
        waiting = [connection.closed for connection in self._connections if connection.was_made]
        if waiting:
            await asyncio.wait(waiting, timeout=_FLUSH_S_MAX)

    # --- wanted peers

    def set_peers(self, peers: Mapping[str, Address], *, seeks: bool = False) -> None:
        """Replace the set of peers that this server connects to.

        Connections to addresses that are no longer wanted are closed.

        Args:
            peers: Addresses by id. This server's own id is ignored.
            seeks: Further servers are expected, whose ids are unknown.
        """
        before = self._wanted
        self._wanted = {key: peers[key] for key in peers if key != self._self_id}
        self._seeks = seeks
        if self._wanted != before:
            self._wake_diallers()
            self._update_diallers()

    def set_seeds(self, seeds: Iterable[Address]) -> None:
        """Replace the set of addresses that are dialled without knowing which server is there.

        Messages can be sent to any server that answers, other than this server itself.
        """
        self._seeds = frozenset(seeds)
        self._update_diallers()

    def announce(self) -> None:
        """Send this server's changed hello to all connected peers."""
        body = self._hellos.encode()
        if body is None:
            return
        for connection in [*self._outbound.values(), *self._inbound.values()]:
            self._send_control(connection, Kind.HELLO, body)

    # --- messages

    def send(self, peer_id: str, message: Message) -> bool:
        """Queue a message for a peer.

        Returns:
            False if the message was dropped: the peer is not connected, or its queue is full. True
            does not mean that the message will arrive.

        Raises:
            WireError: The message can't be encoded.
        """
        if peer_id not in self._outbound:
            self.counters["dropped_sends"] += 1
            return False
        return self.send_encoded(peer_id, encode_message(message))

    def send_encoded(self, peer_id: str, frame: bytes) -> bool:
        """Queue a message that `wire.encode_message` has encoded; return False as `send` does.

        Raises:
            WireError: The message is longer than a frame may be.
        """
        if len(frame) >= self._limits.frame_bytes_max:
            raise OversizeFrame(f"message of {len(frame)} bytes is over the frame limit")
        connection = self._outbound.get(peer_id)
        if connection is None or not self._has_room(connection, len(frame)):
            self.counters["dropped_sends"] += 1
            return False
        connection.write(Kind.MESSAGE, frame)
        return True

    def buffered_bytes(self, peer_id: str) -> int:
        """Return the size of the queue to a peer; 0 if the peer is not connected."""
        connection = self._outbound.get(peer_id)
        return connection.buffered_bytes if connection is not None else 0

    def connected(self, peer_id: str) -> bool:
        """Return whether messages can be sent to a peer."""
        return peer_id in self._outbound

    def is_reached_by(self, peer_id: str) -> bool:
        """Return whether a peer has an open connection to this server's port."""
        return peer_id in self._inbound

    def hellos(self) -> dict[str, dict[str, Any]]:
        """Return the last hello of each peer with an open connection in either direction, by id."""
        return {
            peer_id: connection.hello
            for peer_id, connection in [*self._inbound.items(), *self._outbound.items()]
            if connection.hello is not None
        }

    def unanswered_seeds(self) -> list[Address]:
        """Return the IP addresses of seeds where no server is known, and names without any."""
        known = {self._self_id, *self._outbound}
        answered = {at for at, dialler in self._diallers.items() if dialler.peer_id in known}
        addresses = {at for seed in self._seeds for at in self._names.expand([seed]) or [seed]}
        return sorted(addresses - answered)

    @property
    def dial_failures(self) -> dict[str, str]:
        """`Dialler.failure` by address, if there is one."""
        return {str(at): each.failure for at, each in self._diallers.items() if each.failure}

    def refusals(self) -> dict[Address, str]:
        """Return why handshakes keep failing, by dialled address, while a server is missing."""
        needed = self._names.expand([*self._wanted.values(), *(self._seeds if self._seeks else ())])
        return {
            address: cause
            for address, dialler in self._diallers.items()
            for cause in dialler.handshakes.lasting().values()
            if address in needed and not (self._is_complete() or self._is_in_use(address))
        }

    def disconnect(self, peer_id: str, reason: RaftregError) -> None:
        """Close both connections with a peer at once. It is dialled again."""
        for connection in filter(None, (self._outbound.get(peer_id), self._inbound.get(peer_id))):
            connection.abort(reason)
            self._forget(connection)

    def _has_room(self, connection: Connection, size_bytes: int) -> bool:
        return connection.buffered_bytes + size_bytes <= self._limits.outbound_bytes_max

    def _send_control(self, connection: Connection, kind: Kind, body: bytes = b"") -> None:
        """Queue a hello, ping or pong.

        If the queue of a connection that this server opened is full, the frame is dropped. If a
        peer does not read a connection that it opened itself, that connection is closed.
        """
        if connection.side is Side.DIALLER:
            if self._has_room(connection, len(body)):
                connection.write(kind, body)
        elif connection.buffered_bytes + len(body) <= self._limits.reply_bytes_max:
            connection.write(kind, body)
        else:
            connection.abort(Disconnected("peer does not read its replies"))

    # --- called by connections (`ConnectionOwner`)

    def authenticated(self, connection: Connection) -> None:
        """Allow frames up to the size of a hello; as the listener, send this server's hello."""
        connection.set_limit(self._limits.hello_bytes_max)
        if connection.side is Side.LISTENER:
            self._send_hello(connection)

    def received(self, connection: Connection, kind: int, body: memoryview) -> None:
        """Handle the payload of a frame.

        Raises:
            RaftregError: The peer violated the protocol, or its hello is refused.
        """
        if kind == Kind.HELLO:
            self._receive_hello(connection, decode_map(body))
        elif connection.hello is None:
            raise WireError(f"payload of kind {kind} before the hello")
        elif kind == Kind.MESSAGE and connection.side is Side.LISTENER:
            self._call(self._on_message, connection.peer_id, decode_message(body))
        elif kind == Kind.PING and connection.side is Side.LISTENER:
            self._send_control(connection, Kind.PONG)
        elif kind != Kind.PONG or connection.side is Side.LISTENER:
            raise WireError(f"payload of kind {kind} from a {connection.side.value}'s peer")

    def receiving(self, connection: Connection) -> None:
        """Report the progress of a message from an accepted peer."""
        if self._inbound.get(connection.peer_id) is connection:
            self._call(self._on_progress, connection.peer_id)

    def lost(self, connection: Connection) -> None:
        """Remove a closed connection; count and log the reason."""
        self._connections.discard(connection)
        dialler = self._dialled_by.pop(connection, None)
        self._forget(connection)
        # A dialler hangs up before its hello if it has no use for the connection.
        declined = dialler is None and connection.is_authenticated and connection.hello is None
        if connection.error and not (declined and isinstance(connection.error, Disconnected)):
            remote = connection.remote.rpartition(":")[0]
            self._note(str(dialler.address) if dialler else remote, connection.error)

    # --- hellos

    def _receive_hello(self, connection: Connection, hello: dict[str, Any]) -> None:
        """Check a hello. The first one on a connection decides whether to keep it.

        Raises:
            RaftregError: The hello is refused, or the connection is of no use.
        """
        self._hellos.check(connection, hello)
        if connection.peer_id == self._self_id:
            if connection in self._dialled_by:
                self._dialled_by[connection].peer_id = self._self_id
            raise SelfConnected("this server dialled itself")
        first = connection.hello is None
        connection.hello = hello
        if first:
            connection.first_hello = hello
        if connection.side is Side.DIALLER and first:
            self._accept_outbound(connection, hello)
            return
        if first:
            self._accept_inbound(connection)
        self._report_hello(connection, hello)

    def _accept_inbound(self, connection: Connection) -> None:
        """Use a connection of a peer, in place of its previous one."""
        peer_id = connection.peer_id
        previous = self._inbound.get(peer_id)
        # The newest one counts: the previous one is half open, or older than the peer's restart.
        self._inbound[peer_id] = connection
        if previous is not None:
            previous.close(Unwanted("replaced by a newer connection of the same peer"))
        connection.set_limit(self._limits.frame_bytes_max + MAC_BYTES)
        connection.establish()
        self._send_hello_if_changed(connection)
        if peer_id not in self._outbound:
            self._wake_diallers()

    def _accept_outbound(self, connection: Connection, hello: dict[str, Any]) -> None:
        """Use a connection that this server has opened: messages can now be sent to the peer.

        It replaces a connection that is older than the credentials of either end.

        Raises:
            Redundant: The peer is already connected through another address.
            Unwanted: The peer at this address is not wanted.
        """
        peer_id = connection.peer_id
        dialler = self._dialled_by[connection]
        reconnected = dialler.peer_id == peer_id
        dialler.peer_id = peer_id
        previous = self._outbound.get(peer_id)
        if previous is not None and not self._rotation.is_outdated(previous):
            raise Redundant("connected already by another address")
        if peer_id not in self._wanted and dialler.address not in self._names.expand(self._seeds):
            # The hello tells that a peer has moved, and which server has its address now.
            self._report_hello(connection, hello)
            raise Unwanted(f"{dialler.address} is now {peer_id}, which is not wanted")
        self._send_hello(connection)
        if previous is not None:
            previous.retire(Unwanted("replaced after a change of keys or CAs"))
        self._outbound[peer_id] = connection
        self.counters["reconnects"] += reconnected
        connection.establish()
        self._call_soon(self._on_connected, peer_id)
        self._report_hello(connection, hello)
        log.info("peer_connected", peer=peer_id, name=hello["name"], address=str(dialler.address))

    def _report_hello(self, connection: Connection, hello: dict[str, Any]) -> None:
        address = advertised_address(connection.remote, hello)
        self._call(self._on_hello, connection.peer_id, hello, address)

    def _send_hello(self, connection: Connection) -> None:
        """Send this server's hello. Raises `Unwanted` if it has none."""
        body = self._hellos.encode()
        if body is None:
            raise Unwanted("this server has no valid hello")
        connection.write(Kind.HELLO, body)
        connection.sent_hello = body

    def _send_hello_if_changed(self, connection: Connection) -> None:
        """Repeat this server's hello if `announce` missed a connection that was being set up."""
        body = self._hellos.encode()
        if body is not None and body != connection.sent_hello:
            self._send_control(connection, Kind.HELLO, body)

    # --- connections

    def _make_connection(self, side: Side, handshake: Handshake) -> Connection:
        """Create a connection; `lost` or `_give_up` removes it."""
        connection = Connection(
            side=side,
            handshake=handshake,
            owner=self,
            limit_bytes=self._limits.handshake_frame_bytes_max,
            clock=self._clock,
        )
        connection.credentials = self._security.credentials
        self._connections.add(connection)
        return connection

    def _make_accepted(self) -> Connection:
        handshake = self._security.handshake(Side.LISTENER, self._self_id)
        return self._make_connection(Side.LISTENER, handshake)

    def _make_dialled(self, dialler: Dialler) -> Connection:
        theirs = Credentials.of_hello(self.hellos().get(dialler.peer_id or ""))
        handshake = self._security.handshake(
            Side.DIALLER, self._self_id, peer_accepts=theirs.accepts, refusals=dialler.refusals
        )
        connection = self._make_connection(Side.DIALLER, handshake)
        self._dialled_by[connection] = dialler
        return connection

    def _inbound_count(self) -> int:
        """Return the number of connections that peers have opened, including incomplete ones."""
        return sum(connection.side is Side.LISTENER for connection in self._connections)

    def _give_up(self, connection: Connection, remote: str, error: RaftregError) -> None:
        """Close a connection at once. The error is counted, and logged unless `remote` is ""."""
        connection.abort(error)
        if not connection.was_made:
            # Otherwise `lost` does this.
            self._connections.discard(connection)
            dialler = self._dialled_by.pop(connection, None)
            # An unused address may be unreachable for good, as the IPv6 address of a name is.
            unused = dialler is not None and isinstance(error, Disconnected) and self._is_complete()
            self._note("" if unused else remote, error)

    def _forget(self, connection: Connection) -> None:
        """Stop using a connection for its peer, and report that the peer is disconnected."""
        peer_id = connection.peer_id
        if self._outbound.get(peer_id) is connection:
            if self._is_complete():
                self._wake_diallers()
            del self._outbound[peer_id]
            self._call_soon(self._on_disconnected, peer_id)
        if self._inbound.get(peer_id) is connection:
            del self._inbound[peer_id]

    def _update_diallers(self) -> None:
        """Start a dialler for each new wanted address; stop those of other addresses."""
        if not self._running:
            return
        wanted = self._seeds | set(self._wanted.values())
        self._names.follow(wanted)
        addresses = self._names.expand(wanted)
        for address in self._diallers.keys() - addresses:
            dialler = self._diallers.pop(address)
            reason = Unwanted("no longer wanted")
            dialler.stop(reason)
            for connection in [each for each, by in self._dialled_by.items() if by is dialler]:
                connection.close(reason)
                self._forget(connection)
        for address in sorted(addresses - self._diallers.keys()):
            self._start_dialler(address)

    def _start_dialler(self, address: Address) -> None:
        """Start a task that keeps an address connected."""
        dialler = Dialler(
            address=address,
            limits=self._limits,
            make_connection=self._make_dialled,
            tls_context=lambda: self._security.tls_context(Side.DIALLER),
            is_complete=self._is_complete,
            give_up=self._give_up,
            clock=self._clock,
            rng=self._rng,
        )
        self._diallers[address] = dialler
        dialler.task = self._spawn(dialler.run(), f"peer-dial-{address}")

    def _wake_diallers(self) -> None:
        """Dial all unused addresses now: a missing peer may be at any of them."""
        for dialler in self._diallers.values():
            if dialler.connection not in self._outbound.values():
                dialler.wake()

    def _is_complete(self) -> bool:
        """Return True if all servers are known and connected."""
        return not self._seeks and self._wanted.keys() <= self._outbound.keys()

    def _is_in_use(self, address: Address) -> bool:
        return any(self._dialled_by[used].address == address for used in self._outbound.values())

    async def _until_lookup(self) -> None:
        """Wait for `backoff_s_max` while a server is missing, otherwise for `idle_s`."""
        due_s = self._clock() + self._limits.idle_s
        while True:
            await asyncio.sleep(self._limits.backoff_s_max)
            if not self._is_complete() or self._clock() >= due_s:
                return

    # --- liveness

    def _schedule_liveness_check(self) -> None:
        delay_s = min(self._limits.ping_s, self._limits.silence_s_max / 2)
        self._liveness_timer = asyncio.get_running_loop().call_later(
            delay_s, self._check_liveness, delay_s
        )

    def _check_liveness(self, delay_s: float) -> None:
        """Ping each peer that this server dialled; close connections that were silent too long."""
        now_s = self._clock()
        late_s = now_s - self._liveness_checked_at_s - delay_s
        self._liveness_checked_at_s = now_s
        for connection in [*self._outbound.values(), *self._inbound.values()]:
            if late_s > delay_s:
                # This process was suspended: data that arrived meanwhile has not been read yet.
                connection.heard_at_s += late_s
            connection.note_progress()
            silent_s = now_s - connection.heard_at_s
            if silent_s > self._limits.silence_s_max:
                connection.abort(Disconnected(f"nothing heard for {silent_s:.1f} s"))
            elif connection.side is Side.DIALLER:
                self._send_control(connection, Kind.PING)
        self._schedule_liveness_check()
        if self._security.credentials.accepts:
            self._follow_credentials()

    def _follow_credentials(self) -> None:
        """Replace the connections that are older than a change of keys or CAs; end one at most."""
        if self._rotation.note_change():
            self.announce()
        for connection in filter(self._rotation.is_outdated, self._outbound.values()):
            self._dialled_by[connection].renew()
        ending = self._rotation.next_to_end([*self._inbound.values(), *self._outbound.values()])
        if ending is not None:
            ending.abort(Withdrawn("the connection is older than the removal of a key or CA"))
        known = {peer: Credentials.of_hello(hello) for peer, hello in self.hellos().items()}
        known[self._self_id] = self._security.credentials
        self.credentials = {server_id: str(each) for server_id, each in known.items()}

    # --- callbacks, tasks, errors

    def _call(self, callback: Callable[..., None], *args: Any) -> None:
        """Call a callback of the owner; report an exception instead of raising it."""
        if self._stopped:
            return
        try:
            callback(*args)
        except Exception as error:  # noqa: BLE001 - the callback may raise anything
            self._report(error)

    def _call_soon(self, callback: Callable[..., None], *args: Any) -> None:
        # Not at once: the owner may be inside a call to this object, such as `set_peers`.
        asyncio.get_running_loop().call_soon(self._call, callback, *args)

    def _report(self, error: BaseException) -> None:
        """Pass an exception of a callback or task to the owner."""
        self.counters["callback_faults"] += 1
        try:
            self._on_error(error)
        except Exception:
            log.exception("fault_callback_failed")

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._task_ended)
        return task

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._report(error)

    def _note(self, remote: str, error: RaftregError) -> None:
        """Count and log the reason for closing a connection, unless it is a normal one."""
        if not self._stopped and not isinstance(error, _EXPECTED):
            self._peer_errors.note(remote, error)
