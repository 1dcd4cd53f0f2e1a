"""Value types of the transport: addresses and limits."""

import msgspec

from raftreg.config.addresses import join_host_port
from raftreg.errors import ConfigurationError
from raftreg.raft.network.wire import FRAME_BYTES_MAX, HANDSHAKE_FRAME_BYTES_MAX


class Address(msgspec.Struct, frozen=True, order=True):
    """Listen address of a server."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str, default_port: int) -> Address:
        """Parse ``host``, ``host:port``, ``[ipv6]``, ``[ipv6]:port`` or a bare IPv6 address.

        Raises:
            ConfigurationError: There is no host, or the port is not 0 to 65535.
        """
        host, port_text = _split_address(text.strip())
        if not host or any(char in host for char in "/[] \t"):
            raise ConfigurationError(f"address {text!r} has no valid host")
        if port_text is None:
            return cls(host, default_port)
        # `isdecimal` alone also accepts the digits of other scripts.
        if not (port_text.isascii() and port_text.isdecimal() and int(port_text[:6]) <= 65535):
            raise ConfigurationError(f"address {text!r} has port {port_text!r}, not 0 to 65535")
        return cls(host, int(port_text))

    def __str__(self) -> str:
        return join_host_port(self.host, self.port)


def _split_address(text: str) -> tuple[str, str | None]:
    """Split an address into host and port. The port is None if there is none.

    An invalid address has the host "".
    """
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            return "", None
        return host, rest[1:] if rest else None
    if text.count(":") != 1:
        return text, None
    host, _, port = text.partition(":")
    return host, port


class TransportLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits of the transport. Times are in seconds.

    Attributes:
        frame_bytes_max: Largest payload from an accepted peer.
        handshake_frame_bytes_max: Largest payload before the peer is authenticated.
        hello_bytes_max: Largest payload between authentication and the accepted hello.
        outbound_bytes_max: Size of the send queue to one peer; further messages are dropped.
        reply_bytes_max: Size of the send queue on a connection that the peer opened, which carries
            only hellos and pongs. A peer that does not read them is disconnected.
        ping_s: Interval between pings on a connection.
        silence_s_max: A connection is closed after this long without data from the peer.
        connect_s_max: Time limit for the TCP connection.
        handshake_s_max: Time limit from the TCP connection to the accepted hello.
        withdrawn_s_max: Time in which connections can be replaced after a key or CA was withdrawn.
        backoff_s_min: Pause before the first repetition of a failed dial; it doubles each time.
        backoff_s_max: Longest pause between dials, and the pause between lookups of a name, while
            a server is missing.
        unauthenticated_max: Number of inbound connections without an accepted hello; the oldest one
            above it is closed.
        inbound_max: Number of all inbound connections; further ones are refused.
        log_interval_s: Interval between log lines about the same error at the same address.
    """

    frame_bytes_max: int = FRAME_BYTES_MAX
    handshake_frame_bytes_max: int = HANDSHAKE_FRAME_BYTES_MAX
    hello_bytes_max: int = 64 * 1024
    outbound_bytes_max: int = 64 * 1024 * 1024
    reply_bytes_max: int = 1024 * 1024
    ping_s: float = 1.0
    silence_s_max: float = 5.0
    connect_s_max: float = 2.0
    handshake_s_max: float = 3.0
    withdrawn_s_max: float = 4.0
    backoff_s_min: float = 0.05
    backoff_s_max: float = 1.0
    unauthenticated_max: int = 64
    inbound_max: int = 256
    log_interval_s: float = 60.0

    @property
    def idle_s(self) -> float:
        """Pause between dials of an unused address, and between lookups, while none is missing."""
        return 10 * self.backoff_s_max
