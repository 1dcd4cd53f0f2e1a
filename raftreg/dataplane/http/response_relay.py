"""Relay of a response body that does not arrive together with its head.

The mesh decides on retries when the head of a response arrives. After that nothing is retried: if
the body fails, the client's connection is aborted, so that the client can't take the part for the
whole. (A response that arrives in one piece, as most do, is written by `request_relay`.)
"""

import math
from collections.abc import Callable
from typing import Final

from raftreg.dataplane.http.downstream import DownstreamConnection
from raftreg.dataplane.http.errors import ProtocolError
from raftreg.dataplane.http.response_writer import ResponseWriter
from raftreg.dataplane.http.upload import Upload
from raftreg.dataplane.http.upstream_connection import Pool, UpstreamConnection
from raftreg.mesh.call_machine import CallMachine

#: Receives the end of a call: status (0 for none), reason and detail of a refusal, body bytes sent.
OnEnded = Callable[[int, str, str, int], None]
#: The next hop may end a call this much before its deadline, as times are rounded.
_EARLY_S: Final = 0.01


class ResponseRelay:
    """Relays one response body; an `ActiveRequest` and a `BodyReceiver`.

    Args:
        downstream: Connection of the client.
        machine: State machine of the call; closed with the response.
        upload: The streamed request body, which may still be arriving; None without one.
        upstream: Connection of the instance.
        pool: Pool of that connection.
        deadline_s: Time by which the response must be complete, in monotonic seconds.
        on_ended: Called once with the result.
    """

    __slots__ = (
        "_began_s",
        "_deadline_s",
        "_downstream",
        "_idle_s",
        "_machine",
        "_on_ended",
        "_pool",
        "_progress_s",
        "_upload",
        "_upstream",
        "_was_paused",
        "_writer",
    )

    def __init__(
        self,
        downstream: DownstreamConnection,
        machine: CallMachine,
        upload: Upload | None,
        upstream: UpstreamConnection,
        pool: Pool,
        deadline_s: float,
        on_ended: OnEnded,
    ) -> None:
        self._downstream = downstream
        self._machine = machine
        self._upload = upload
        self._upstream: UpstreamConnection | None = upstream
        self._pool = pool
        self._deadline_s = deadline_s
        self._idle_s = machine.timeouts.idle_s or math.inf
        self._on_ended = on_ended
        self._was_paused = False  # the client has read more slowly than the instance sent

    @property
    def machine(self) -> CallMachine:
        """See `ActiveRequest`."""
        return self._machine

    def begin(self, writer: ResponseWriter, trailers: bytes | None) -> None:
        """Start, after the head was written.

        Args:
            writer: Writes the response to the client.
            trailers: Encoded trailers when the body is complete; None while more follows.
        """
        self._writer = writer
        self._began_s = self._downstream.now()
        self._continue(trailers)

    # -- BodyReceiver --------------------------------------------------------------------------

    def body_received(self, content: bytes, trailers: bytes | None) -> None:
        """Write more of the body."""
        self._writer.write(content)
        self._continue(trailers)

    def connection_failed(self, why: str, *, response_began: bool) -> None:
        """Abort the response."""
        del response_began
        self._upstream = None
        self._abort(why)

    def set_sending(self, *, on: bool) -> None:
        """Pause or resume reading the request body."""
        self._downstream.set_reading(on=on)

    # -- ActiveRequest -------------------------------------------------------------------------

    def upload_received(self, content: bytes, trailers: bytes | None) -> None:
        """Forward the request body: an instance that answers early may still read the rest."""
        assert self._upload is not None
        data = self._upload.add(content, trailers, sent=True)
        if self._upstream is not None and self._upstream.transport is not None:
            self._upstream.transport.write(data)
            self._restart_timer(self._downstream.now())

    def upload_failed(self, error: ProtocolError) -> None:
        """Abort the response: it has begun, so an error response is no longer possible."""
        self._abandon(self._writer.status, error.message)
        self._downstream.abort_request()

    def set_receiving(self, on: bool) -> None:
        """Pause or resume reading the response."""
        self._was_paused = self._was_paused or self._downstream.write_paused
        if self._upstream is not None:
            self._upstream.set_reading(on=on and not self._downstream.write_paused)

    def deadline_reached(self) -> None:
        """Abort the response: no data for too long, or the call's time is over."""
        is_over = self._downstream.now() >= self._deadline_s
        self._abort("the call's time was over" if is_over else "no data for too long")

    def resume(self) -> None:
        """Do nothing: the request does not wait any more."""

    def upstream_available(self) -> None:
        """Do nothing: the request does not wait any more."""

    def client_disconnected(self) -> None:
        """Release everything that the call holds."""
        self._abandon(0, "the client disconnected")

    # -- private -------------------------------------------------------------------------------

    def _restart_timer(self, now_s: float) -> None:
        """Limit the time without data, and the total time."""
        self._progress_s = now_s
        self._downstream.timer.set(min(now_s + self._idle_s, self._deadline_s))

    def _continue(self, trailers: bytes | None) -> None:
        """Wait for more of the body, or end the response if `trailers` are given."""
        now_s = self._downstream.now()
        if trailers is None:
            self._restart_timer(now_s)
            return
        writer = self._writer
        writer.end(trailers, now_s)
        upstream, self._upstream = self._upstream, None
        if upstream is not None:
            complete = self._upload is None or self._upload.complete
            self._pool.release(upstream, now_s, complete=complete)
        if writer.throttle is None:
            self._finish()
        else:
            writer.throttle.drain(self._finish)

    def _finish(self) -> None:
        """End the call after the last byte was written."""
        writer, now_s = self._writer, self._downstream.now()
        self._machine.close(now_s)
        self._on_ended(writer.status, "", "", writer.sent_bytes)
        self._downstream.request_finished(now_s, close=writer.close)

    def _instance_failed(self, now_s: float) -> bool:
        """Tell whether a response that breaks off now counts against the instance.

        An instance may give up on a slow client. At the deadline only silence counts: a few long
        downloads must not open a circuit breaker.
        """
        if self._was_paused or not (self._upload is None or self._upload.complete):
            return False
        if now_s < self._deadline_s - self._machine.timeouts.hop_s - _EARLY_S:
            return True
        return now_s - self._progress_s >= (now_s - self._began_s) / 2

    def _abort(self, why: str) -> None:
        """Abort the client's connection in the middle of the response; `why` is for the log."""
        downstream, writer = self._downstream, self._writer
        if downstream.write_paused:
            self.client_disconnected()
        else:
            self._close_upstream()
            now_s = downstream.now()
            self._machine.close(now_s, broke=self._instance_failed(now_s))
            self._on_ended(writer.status, "", f"the response broke off: {why}", writer.sent_bytes)
        downstream.abort_request(must_reset=writer.until_close)

    def _abandon(self, status: int, detail: str) -> None:
        """End the call without a judgement on the instance."""
        self._close_upstream()
        self._machine.abandon(self._downstream.now())
        self._on_ended(status, "", detail, self._writer.sent_bytes)

    def _close_upstream(self) -> None:
        upstream, self._upstream = self._upstream, None
        if upstream is not None:
            upstream.close()
        if self._writer.throttle is not None:
            self._writer.throttle.stop()
