"""Connections to the HTTPS port: the TLS handshake, and TLS below `Connection`."""

import asyncio
import ssl
from typing import Final, Protocol, cast

from raftreg.http.fastpath.handshakes import HandshakeQueue
from raftreg.http.fastpath.limits import last_response
from raftreg.tls.transport import TlsChannel, TlsTransport

#: Time limit for a handshake. The connection counts against the limits meanwhile.
HANDSHAKE_S: Final = 10.0
#: The same for a handshake that had to wait for its turn. Agents wait as long.
QUEUED_HANDSHAKE_S: Final = 30.0
#: Reading pauses when a handshake that waits has received more.
_HELD_BYTES_MAX: Final = 16 * 1024
_TLS_HANDSHAKE: Final = 0x16  #: first byte of a TLS connection (RFC 8446, section 5.1)
_PLAIN_HTTP: Final = "This port takes HTTPS only: write https:// instead of http://\n"
#: Reasons of OpenSSL for a failed handshake, in plain words.
_FAULTS: Final = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the client has no certificate",
    "CERTIFICATE_VERIFY_FAILED": "the certificate of the client is not valid here",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the client refuses the certificate of this process",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the certificate of this process has expired",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "the client refuses the certificate of this process",
    "TLSV1_ALERT_UNKNOWN_CA": "the client does not trust the CA of this process",
    "UNSUPPORTED_PROTOCOL": "the client does not support TLS 1.2",
}


class HandshakeOwner(Protocol):
    """The listener, as connections in their handshake see it."""

    def handshake_began(self, connection: HttpsConnection, transport: asyncio.Transport) -> bool:
        """Count a new connection. Return False if it was refused; it is closed then."""
        ...

    def handshake_ended(self, connection: HttpsConnection) -> None:
        """Remove a connection from the count: it is established, or it failed."""
        ...

    def handshake_failed(self, connection: HttpsConnection, reason: str) -> None:
        """Log why a handshake failed."""
        ...

    def dismiss(self, transport: asyncio.Transport, answer: bytes) -> None:
        """Send a last answer and close the connection."""
        ...

    def protocol(self) -> asyncio.Protocol:
        """Return the protocol above TLS."""
        ...


class HttpsConnection(TlsTransport):
    """A connection to the HTTPS port.

    Args:
        owner: The listener.
        context: Certificate of this process, and the CA of its clients.
        queue: Decides when the handshake may proceed.

    Attributes:
        client: Address of the client; set by the owner.
    """

    __slots__ = ("_has_begun", "_held", "_limit_s", "_owner", "_queue", "_timer", "client")

    def __init__(
        self, owner: HandshakeOwner, context: ssl.SSLContext, queue: HandshakeQueue
    ) -> None:
        super().__init__(TlsChannel(context, server=True), asyncio.Protocol)
        self._owner = owner
        self._timer: asyncio.TimerHandle | None = None  # None except during the handshake
        self._queue = queue
        self._limit_s = HANDSHAKE_S
        self._has_begun = False
        self._held = b""  # received while the handshake is queued
        self.client = ""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the client's handshake, unless the owner refuses the connection."""
        self._raw = cast(asyncio.Transport, transport)  # uvloop's class is no subclass
        if self._owner.handshake_began(self, self._raw):
            self._factory = self._established
            self._limit(0.0)

    def data_received(self, data: bytes) -> None:
        """Continue the handshake, or pass decrypted bytes on. Answer a request without TLS."""
        if self._timer is None:
            super().data_received(data)
        elif self._held:
            self._hold(data)
        elif not self._has_begun and data[0] != _TLS_HANDSHAKE:
            self._end_handshake()
            self._owner.dismiss(self._raw, last_response(400, _PLAIN_HTTP, "unreachable"))
        elif self._queue.admits(self, has_begun=self._has_begun):
            self._has_begun = True
            super().data_received(data)
        else:
            self._limit_s = QUEUED_HANDSHAKE_S
            self._hold(data)

    def proceed(self) -> None:
        """Continue a handshake that was queued; see `Handshake.proceed`."""
        data, self._held = self._held, b""
        if self._raw.is_closing():
            return
        if len(data) > _HELD_BYTES_MAX:
            self._raw.resume_reading()
        self._has_begun = True
        super().data_received(data)

    def eof_received(self) -> bool:
        """Take the end of the client's bytes. A request may be queued with the last flight."""
        if self._held and self._has_begun:
            self._queue.discard(self)
            self.proceed()
        return super().eof_received()

    def _hold(self, data: bytes) -> None:
        self._held += data
        if len(self._held) > _HELD_BYTES_MAX:
            self._raw.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the protocol above, or end the handshake."""
        self._end_handshake()
        super().connection_lost(exc)

    def _established(self) -> asyncio.Protocol:
        self._end_handshake()  # the protocol counts itself at once
        return self._owner.protocol()

    def _end_handshake(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._factory = asyncio.Protocol  # a dismissed connection gets no `connection_lost`
            self._queue.discard(self)
            self._owner.handshake_ended(self)

    def _limit(self, passed_s: float) -> None:
        """Close the connection when its time is over, of which `passed_s` has passed."""
        if passed_s < self._limit_s:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(self._limit_s - passed_s, self._limit, self._limit_s)
        else:
            self._owner.handshake_failed(self, f"it took longer than {passed_s:g} s")
            self.abort()

    def _fail(self, error: ssl.SSLError) -> None:
        """Close the connection after a TLS error, with the alert that explains it."""
        if self._timer is None:
            super()._fail(error)
            return
        reason = str(error.reason)
        self._owner.handshake_failed(self, _FAULTS.get(reason, reason.replace("_", " ").lower()))
        self._end_handshake()
        # The client may have sent a request already. Closing the socket at once would reset the
        # connection, and the client would lose the alert.
        self._owner.dismiss(self._raw, self._channel.outgoing())
