"""Keeps one IP address connected: dials, waits for the hello, and dials again after a loss."""

import asyncio
import contextlib
import random
import ssl
from collections.abc import Callable

from raftreg.errors import RaftregError
from raftreg.problems.thresholds import Failures
from raftreg.raft.network.connection import Connection, Disconnected
from raftreg.raft.network.handshake import AuthenticationFailed, HandshakeTimeout
from raftreg.raft.network.peer_errors import Refused
from raftreg.raft.network.peers import Address, TransportLimits
from raftreg.raft.network.security import tls_failure
from raftreg.runtime import resolver


class SelfConnected(RaftregError):
    """The address belongs to this server itself."""


class Redundant(RaftregError):
    """The peer at this address is already connected through another address."""


class Dialler:
    """Keeps one wanted address connected.

    `PeerTransport` has one for each IP address. No address is ever given up: another server may
    answer there later, also where this server has reached itself, as behind a load balancer.

    Args:
        address: Address to dial.
        limits: See `TransportLimits`.
        make_connection: Creates the dialling side of a connection.
        tls_context: Returns the TLS context for a new connection; None without TLS.
        is_complete: Returns whether all servers are connected; dials are then rare.
        give_up: Closes a connection and reports the error.
        clock: Monotonic seconds.
        rng: Source of the jitter.

    Attributes:
        connection: Current connection or attempt.
        peer_id: Id of the last peer that answered at this address; None before the first answer.
        refusals: Number of attempts that have ended after the peer's greeting, unauthenticated.
        handshakes: Failures of attempts in which one server has refused the other.
    """

    def __init__(
        self,
        *,
        address: Address,
        limits: TransportLimits,
        make_connection: Callable[[Dialler], Connection],
        tls_context: Callable[[], ssl.SSLContext | None],
        is_complete: Callable[[], bool],
        give_up: Callable[[Connection, str, RaftregError], None],
        clock: Callable[[], float],
        rng: random.Random,
    ) -> None:
        self.address = address
        self.connection: Connection | None = None
        self.peer_id: str | None = None
        self.refusals = 0
        #: Why the last dial got no connection: "refused" or "unreachable"; "" if it got one.
        self.failure = ""
        self.handshakes = Failures[None](clock)
        self.task: asyncio.Task[None] | None = None
        self._limits = limits
        self._make_connection = make_connection
        self._tls_context = tls_context
        self._is_complete = is_complete
        self._give_up = give_up
        self._clock = clock
        self._rng = rng
        self._woken = asyncio.Event()
        self._released: asyncio.Future[None] | None = None

    def wake(self) -> None:
        """End the current pause: a dial is likely to succeed now."""
        self._woken.set()

    def renew(self) -> None:
        """Dial again now. The present connection stays open, and the owner has to close it."""
        if self._released is not None and not self._released.done():
            self._released.set_result(None)
        self.wake()

    def stop(self, reason: RaftregError) -> None:
        """Stop dialling and close the connection after its queued frames."""
        if self.task is not None:
            self.task.cancel()
        if self.connection is not None:
            self.connection.close(reason)

    async def run(self) -> None:
        """Dial until cancelled."""
        failures, limits = 0, self._limits
        while True:
            began_s = self._clock()
            error = await self._hold_connection()
            is_refusal = isinstance(error, AuthenticationFailed | Refused)
            self.handshakes.note(None, str(error) if is_refusal else "")
            # A peer that accepts and closes at once must not be dialled in a tight loop.
            lasted = self._clock() - began_s >= limits.backoff_s_max
            failures = 0 if lasted and isinstance(error, Disconnected) else failures + 1
            await self._pause(limits.idle_s if self._is_complete() else self._backoff_s(failures))

    def _backoff_s(self, failures: int) -> float:
        """Return the next pause: doubled after each failure, with jitter."""
        doubled_s = self._limits.backoff_s_min * 2.0 ** min(max(failures - 1, 0), 16)
        return min(doubled_s, self._limits.backoff_s_max) * self._rng.uniform(0.5, 1.0)

    async def _pause(self, delay_s: float) -> None:
        """Wait for this time, or until `wake` is called."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await self._woken.wait()
        self._woken.clear()

    async def _hold_connection(self) -> RaftregError | None:
        """Dial once and, on success, wait until the connection is lost or `renew` is called.

        Returns:
            The error that ended the attempt or the connection; None if none was recorded.
        """
        connection = self.connection = self._make_connection(self)
        try:
            await self._connect(connection)
            self._released = asyncio.get_running_loop().create_future()
            ends = (connection.closed, self._released)
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            # If `stop` is closing the connection, it may still send queued frames.
            if connection.error is None or not connection.was_made:
                self._give_up(connection, "", Disconnected("no longer wanted"))
            raise
        except RaftregError as error:
            self._give_up(connection, str(self.address), error)
        finally:
            self.connection = None
        self.refusals += bool(connection.peer_id) and not connection.is_authenticated
        return connection.error

    async def _connect(self, connection: Connection) -> None:
        """Connect and wait until both hellos are accepted or the connection is closed.

        Raises:
            Disconnected: The host can't be reached, or no process listens there.
            HandshakeTimeout: The peer accepted the connection but did not finish the handshake.
            AuthenticationFailed: The TLS handshake failed.
        """
        limits = self._limits
        context = self._tls_context()
        try:
            async with asyncio.timeout(limits.connect_s_max):
                await resolver.connect_protocol(
                    connection, self.address.host, self.address.port, ssl=context
                )
        except TimeoutError:
            self.failure = "unreachable"
            raise Disconnected(f"not connected within {limits.connect_s_max} s") from None
        except ssl.SSLError as error:
            self.failure = ""
            raise tls_failure(error) from error
        except (OSError, OverflowError, UnicodeError) as error:
            self.failure = "refused" if isinstance(error, ConnectionError) else "unreachable"
            raise Disconnected(f"cannot connect: {error}") from error
        self.failure = ""
        try:
            async with asyncio.timeout(limits.handshake_s_max):
                await connection.established
        except TimeoutError:
            raise HandshakeTimeout(f"no hello within {limits.handshake_s_max} s") from None
