"""Relay between the connections of a client and of an instance; each direction ends separately."""

import asyncio
from collections.abc import Callable

from raftreg.core.config.entries.mesh_settings import Bandwidth
from raftreg.dataplane.http.throttle import Throttle
from raftreg.dataplane.tcp.stream import Sink, Stream

_FIRST_BYTES_MAX = 16


class Relay:
    """Joins two connections.

    Args:
        client: Connection of the client.
        instance: Connection of the instance.

    Attributes:
        closed: Done when both connections have ended.
        client_waits: The client sent the last bytes, so it probably waits for a response.
        first_bytes: The first bytes that the client sent.
    """

    def __init__(self, client: Stream, instance: Stream) -> None:
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.client_waits = False
        self.first_bytes = b""
        self._streams = (client, instance)
        self._ended: set[Stream] = set()
        self._throttled: _ThrottledSink | None = None
        self._lost = 0
        self._closing = False
        self._seen_bytes = 0  # at the last call of `idle_s` that saw new bytes
        self._active_s = 0.0  # time of that call

    def start(self, now: Callable[[], float], bandwidth: Bandwidth | None = None) -> None:
        """Start to forward bytes.

        Args:
            now: Returns monotonic seconds.
            bandwidth: Limit on what the instance sends, for an injected fault; None for no limit.
        """
        self._active_s = now()
        client, instance = self._streams
        client.start(_Direction(self, client, instance, from_client=True))
        responses: Sink = _Direction(self, instance, client, from_client=False)
        if bandwidth is not None:
            responses = self._throttled = _ThrottledSink(responses, instance, bandwidth, now)
        instance.start(responses)

    def close(self) -> None:
        """Close both connections after all bytes were sent."""
        self._closing = True
        for each in self._streams:
            each.close()

    def abort(self) -> None:
        """Reset both connections."""
        for each in self._streams:
            each.reset()

    def idle_s(self, now_s: float) -> float:
        """Return the time without new bytes; as exact as the interval between calls."""
        received_bytes = sum(each.received_bytes for each in self._streams)
        if received_bytes != self._seen_bytes:
            self._seen_bytes, self._active_s = received_bytes, now_s
        return now_s - self._active_s

    def ended(self, stream: Stream) -> None:
        """Handle the end of one direction; close the connections once both have ended."""
        self._ended.add(stream)
        if len(self._ended) == len(self._streams):
            self.close()

    def lost(self, stream: Stream, other: Stream) -> None:
        """Handle the end of one connection: close or reset the other one in the same way."""
        self._lost += 1
        if self._lost == len(self._streams):
            if not self.closed.done():
                self.closed.set_result(None)
        elif stream.ended or self._closing:
            other.close()
        else:
            other.reset()
        if self._throttled is not None and stream is self._streams[0]:
            self._throttled.stop()


class _Direction:
    """Sink that forwards the bytes of one connection to the other."""

    __slots__ = ("_from_client", "_relay", "_source", "_target")

    def __init__(self, relay: Relay, source: Stream, target: Stream, *, from_client: bool) -> None:
        self._relay = relay
        self._source = source
        self._target = target
        self._from_client = from_client

    def send(self, data: bytes) -> None:
        relay = self._relay
        relay.client_waits = self._from_client
        if self._from_client and not relay.first_bytes:
            relay.first_bytes = data[:_FIRST_BYTES_MAX]
        self._target.send(data)

    def end(self) -> None:
        self._target.finish()
        self._relay.ended(self._source)

    def set_flow(self, *, on: bool) -> None:
        self._target.set_reading(on=on)

    def lost(self) -> None:
        self._relay.lost(self._source, self._target)


class _ThrottledSink:
    """Sink that passes bytes on at a limited bandwidth, and later events after them."""

    def __init__(
        self, sink: Sink, source: Stream, bandwidth: Bandwidth, now: Callable[[], float]
    ) -> None:
        self._sink = sink
        self._lost = False  # `lost` waits until the bytes were passed on
        self._throttle = Throttle(bandwidth, now, self, lambda on: source.set_reading(on=on))

    def write(self, data: bytes) -> None:
        """Pass on bytes; called by the throttle."""
        self._sink.send(data)

    def stop(self) -> None:
        """Drop the remaining bytes, as the client has disconnected."""
        self._throttle.stop()
        if self._lost:
            self._pass_lost()

    def send(self, data: bytes) -> None:
        self._throttle.add(data)

    def end(self) -> None:
        self._throttle.drain(self._sink.end)

    def set_flow(self, *, on: bool) -> None:
        self._sink.set_flow(on=on)

    def lost(self) -> None:
        self._lost = True
        self._throttle.drain(self._pass_lost)

    def _pass_lost(self) -> None:
        self._lost = False
        self._sink.lost()
