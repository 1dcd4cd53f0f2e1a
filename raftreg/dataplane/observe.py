"""Finished calls, as access logs and traces receive them."""

import msgspec


class Exchange(msgspec.Struct, frozen=True, kw_only=True):
    """A finished call: an HTTP request or a TCP connection.

    Attributes:
        direction: "outbound" or "inbound".
        upstream: Service that was called.
        source: Service that called; "" if unknown.
        peer: IP address of the client.
        method: HTTP method; "" for TCP.
        target: Path and query as they were sent.
        status: HTTP status that the client got; 0 for none.
        reason: Reason for which the mesh answered itself; "" for a response of the service.
        detail: Details of the reason, or of a broken connection.
        instance: Key of the instance that the last attempt was sent to; "" for none.
        attempts: Number of requests that were sent.
        sent_bytes: Length of the response body, as it was sent to the client.
        received_bytes: Length of the request body.
        began_unix_s: Start of the call in seconds since the Unix epoch.
        duration_s: Time until the last byte.
        traceparent: `traceparent` header that was forwarded; "" for none.
        parent: `traceparent` header that was received; "" for none.
    """

    direction: str
    upstream: str
    source: str = ""
    peer: str = ""
    method: str = ""
    target: str = ""
    status: int = 0
    reason: str = ""
    detail: str = ""
    instance: str = ""
    attempts: int = 0
    sent_bytes: int = 0
    received_bytes: int = 0
    began_unix_s: float = 0.0
    duration_s: float = 0.0
    traceparent: str = ""
    parent: str = ""


class Observer:
    """Receives finished calls. This base class ignores them, at no cost.

    Attributes:
        looks: `ended` must be called.
        traces: `pass_on` must be called. If not, `traceparent` is forwarded unchanged.
    """

    looks: bool = False
    traces: bool = False

    def pass_on(self, traceparent: str) -> str:
        """Return the `traceparent` header to forward.

        Args:
            traceparent: The received header; "" for none.
        """
        return traceparent

    def ended(self, exchange: Exchange) -> None:
        """Take a finished call; must not raise."""
