"""Relay of one request: carries out the decisions of the mesh until there is a response.

A response that arrives in one piece, as most do, is written here. A longer one is handed over to
`ResponseRelay`.

While other calls are open, whole requests and responses are written after all reads of a turn of
the event loop. Writes in a row take less CPU time than writes between the decisions: each runs the
kernel's TCP code and wakes a peer.
"""

import enum
import math
import operator
from collections.abc import Callable
from typing import Final

from raftreg.client.transport.dead_peers import has_vanished
from raftreg.config import join_host_port
from raftreg.dataplane.http.downstream import DownstreamConnection
from raftreg.dataplane.http.errors import ProtocolError, TooSlow
from raftreg.dataplane.http.fields import upgrade_lines
from raftreg.dataplane.http.local_responses import fallback, refusal_response
from raftreg.dataplane.http.outgoing import deadline_lines, request_head, response_lines
from raftreg.dataplane.http.outside import outside_head
from raftreg.dataplane.http.request import RequestLine
from raftreg.dataplane.http.request_fields import RequestFields, with_trace
from raftreg.dataplane.http.response_head import WITHOUT_BODY, ResponseHead
from raftreg.dataplane.http.response_relay import ResponseRelay
from raftreg.dataplane.http.response_writer import ResponseWriter
from raftreg.dataplane.http.tunnel import Tunnel
from raftreg.dataplane.http.upload import Upload
from raftreg.dataplane.http.upstream_connection import UpstreamConnection
from raftreg.dataplane.observe import Exchange
from raftreg.mesh.call_machine import CallMachine
from raftreg.mesh.decide import UnknownUpstream
from raftreg.mesh.resilience.retry_on import IDEMPOTENT
from raftreg.mesh.steps import Done, Refusal, Send, Step, Substitute, Wait
from raftreg.mesh.types import SWITCHED, Call, Cause, Failure, Outcome, Reason


class Phase(enum.Enum):
    """State of a request."""

    WAITING = "waiting"  #: for a delay, a place in a bulkhead, or an upstream
    CONNECTING = "connecting"  #: to an instance
    SENT = "sent"  #: the request, or its first part, was sent, or `_dispatch` is scheduled
    OVER = "over"


#: Access through the class is slow (`Enum` has a metaclass), and each request needs these.
_WAITING: Final = Phase.WAITING
_CONNECTING: Final = Phase.CONNECTING
_SENT: Final = Phase.SENT
_OVER: Final = Phase.OVER


class RequestRelay:
    """Relays one request; an `ActiveRequest` and a `ResponseHandler`.

    Args:
        downstream: Connection of the client.
        line: Line of the request.
        fields: Fields of the request.
        body: The whole body; empty with an `upload`.
        upload: A body that is forwarded while it arrives; None for a whole or empty body.

    Attributes:
        method: HTTP method.
    """

    __slots__ = (
        "_began_s",
        "_body",
        "_call",
        "_downstream",
        "_failure",
        "_fields",
        "_line",
        "_machine",
        "_phase",
        "_plain",
        "_pool",
        "_received_traceparent",
        "_rejected",
        "_send",
        "_sent_s",
        "_soon",
        "_upload",
        "_upload_paused",
        "_upload_s",
        "_upstream",
        "_upstream_name",
        "method",
    )

    def __init__(
        self,
        downstream: DownstreamConnection,
        line: RequestLine,
        fields: RequestFields,
        body: bytes,
        upload: Upload | None,
    ) -> None:
        self._downstream = downstream
        self._line = line
        self._fields = fields
        self._body = body
        self._upload = upload
        self.method = line.method
        self._phase = _WAITING
        self._machine: CallMachine | None = None
        self._send: Send | None = None  # the last attempt
        self._upstream: UpstreamConnection | None = None
        # The client does not send its body now: the instance reads too slowly, or the client waits
        # for "100 Continue".
        self._upload_paused = False
        # The fast path of `_write_response` is possible.
        self._plain = upload is None and not fields.control.close and not line.http10
        self._upload_s = 0.0  # time for which the body was uploaded; added to the call's deadline
        self._received_traceparent = fields.traceparent
        self._failure = ""  # reason for which the last attempt failed, for logs and local callers
        self._rejected = ""  # reason for which the instance's response can't be forwarded
        self._call = Call(
            method=line.method,
            path=line.path,
            query=line.query,
            headers=fields.headers,
            source=downstream.source,
            source_datacenter=downstream.datacenter,
            source_address=downstream.address,
            upgrade=fields.control.upgrade != "",
        )

    # -- decisions of the mesh -----------------------------------------------------------------

    def begin(self, *, discovered: bool = False) -> None:
        """Start the call.

        Args:
            discovered: The request has already waited for its upstream.
        """
        downstream, line = self._downstream, self._line
        policy = downstream.policy
        name = policy.upstream(line.authority or self._fields.control.host or "")
        self._upstream_name = name
        if policy.observer.traces and not discovered:
            traceparent = policy.observer.pass_on(self._received_traceparent)
            self._fields = with_trace(self._fields, traceparent)
        self._began_s = now_s = downstream.now()
        try:
            self._machine = machine = policy.mesh.begin(
                name, self._call, now_s, request_target=line.target, wake=downstream.wake
            )
        except UnknownUpstream:
            if discovered or not downstream.await_upstream(name):
                self._refuse(policy.missing(name, self._fields.control.host or ""))
            return
        at_once = machine.is_alone or self._upload is not None
        self._soon: Callable[..., object] = operator.call if at_once else downstream.soon
        step = machine.step
        if isinstance(step, Send):  # the most common step first
            self._attempt(step, now_s)
        else:
            self._carry_out(step, now_s)

    def upstream_available(self) -> None:
        """Start the call again, now that its upstream exists."""
        if self._phase is _WAITING and self._machine is None:
            self.begin(discovered=True)

    def _carry_out(self, step: Step, now_s: float) -> None:
        """Carry out a step, except `Done`, which is handled where a response arrives."""
        if isinstance(step, Send):
            self._attempt(step, now_s)
        elif isinstance(step, Wait):
            self._phase = _WAITING
            self._downstream.timer.set(step.until_s)
        elif isinstance(step, Refusal):
            self._refuse(step)
        elif isinstance(step, Substitute):
            head, body = fallback(step.answer, step.reason, self._downstream.date())
            self._write_local(step.answer.status, step.reason.value, "", head, body)

    def _refuse(self, step: Refusal) -> None:
        """Send an error response; for status 0, close the connection without one."""
        if step.status:
            # Only callers on this host see the failure: it may contain addresses of this network.
            outbound = self._downstream.policy.direction == "outbound"
            head, body = refusal_response(
                step, self._downstream.date(), self._rejected, self._failure if outbound else ""
            )
            detail = f"{step.detail}: {self._failure}" if self._failure else step.detail
            self._write_error(step.status, step.reason.value, detail, head, body)
        else:
            self._end(0, step.reason.value, step.detail)
            self._downstream.abort_request()

    def _write_error(self, status: int, reason: str, detail: str, head: bytes, body: bytes) -> None:
        """Write an error of the mesh; see `_write_local`."""
        self._write_local(status, reason, detail, head, body)

    def _write_local(self, status: int, reason: str, detail: str, head: bytes, body: bytes) -> None:
        """Write a response that the proxy generated, and end the request.

        Args:
            status: HTTP status.
            reason: Reason for which there is no response of an instance.
            detail: Details for the access log.
            head: The head, without `Connection` and without the empty line.
            body: The body.
        """
        downstream, control, http10 = self._downstream, self._fields.control, self._line.http10
        close = self._is_last() or control.close or (http10 and not control.keep_alive)
        lines = b""
        if close:
            lines = b"connection: close\r\n"
        elif http10:
            lines = b"connection: keep-alive\r\n"
        if self.method == "HEAD" or status in WITHOUT_BODY:
            body = b""
        downstream.transport.write(b"%b%b\r\n%b" % (head, lines, body))
        self._end(status, reason, detail, len(body))
        downstream.request_finished(downstream.now(), close=close)

    def _is_last(self) -> bool:
        """Tell whether the client's connection must close: shutdown, or an incomplete upload."""
        return self._downstream.closing or self._is_uploading()

    def resume(self) -> None:
        """Continue after a wait."""
        if self._phase is _WAITING and self._machine is not None:
            now_s = self._downstream.now()
            self._carry_out(self._machine.resume(now_s), now_s)

    def deadline_reached(self) -> None:
        """Handle the end of the time limit of the present phase.

        After a wait the call continues. An attempt fails if connecting or the response took too
        long. If the client's upload stalls, the call ends with an error response.
        """
        if self._phase is _WAITING:
            if self._machine is None:
                self.begin(discovered=True)
            else:
                self.resume()
        elif self._phase is _CONNECTING:
            self._fail_connecting("connecting took too long", Cause.TIMEOUT)
        elif self._phase is _SENT:
            if self._is_uploading() and not self._upload_paused:
                self.upload_failed(TooSlow("the body did not arrive in time"))
            else:
                self._close_upstream()
                self._fail_attempt(Failure.TIMEOUT)

    @property
    def machine(self) -> CallMachine | None:
        """See `ActiveRequest`."""
        return self._machine

    def sweep(self) -> None:
        """Fail an attempt that can be repeated if the host of its withdrawn instance is dead."""
        send, transport = self._send, self._upstream.transport if self._upstream else None
        if send is None or transport is None or send.target.outside or not self._pool.retired:
            return
        if self.method in IDEMPOTENT and self._is_replayable() and has_vanished(transport):
            self._close_upstream()
            self.connection_failed("the other host does not answer", response_began=False)

    # -- attempts ------------------------------------------------------------------------------

    def _attempt(self, send: Send, now_s: float) -> None:
        """Start the time limit of an attempt, and send the request."""
        downstream = self._downstream
        self._send = send
        self._sent_s = now_s
        self._rejected = ""
        downstream.timer.set(now_s + send.timeout_s)
        self._pool = downstream.pools.of(send.instance, send.target)
        self._phase = _SENT
        self._soon(self._dispatch, send)

    def _dispatch(self, send: Send) -> None:
        """Send the request on a pooled or a new connection, unless the attempt has ended.

        CONNECT needs a new one. Before a request that can't be repeated, the pool checks that the
        instance has not closed the connection.
        """
        if self._phase is not _SENT or self._send is not send:
            return
        method = self.method
        once = method not in IDEMPOTENT or self._upload is not None
        upstream = None if method == "CONNECT" else self._pool.take(self._sent_s, send_once=once)
        if upstream is None:
            self._connect(send)
        else:
            self._send_request(send, upstream)

    def _connect(self, send: Send) -> None:
        """Send the request on a new connection, once that is made."""
        pool = self._pool
        self._phase = _CONNECTING

        def on_connected(
            upstream: UpstreamConnection | None, why: str, cause: Cause | None
        ) -> None:
            if self._phase is not _CONNECTING or self._send is not send:
                if upstream is not None:  # too late for this request, but usable for others
                    pool.put(upstream, self._downstream.now())
            elif upstream is None:
                self._fail_connecting(why, cause)
            elif self.method == "CONNECT":
                self._open_tunnel(upstream)
            elif not upstream.reusable:  # it sent data before the request
                upstream.close()
                self._fail_connecting("the instance does not speak HTTP", Cause.PROTOCOL)
            else:
                self._send_request(send, upstream)

        self._downstream.pools.connect(send.instance, send.target, pool, on_connected)

    def _send_request(self, send: Send, upstream: UpstreamConnection) -> None:
        """Send the head, with the part of the body that has arrived."""
        assert self._machine is not None
        downstream, fields = self._downstream, self._fields
        self._phase = _SENT
        self._upstream = upstream
        if send.target.outside is None:
            left_s = send.deadline_s - self._sent_s
            head = request_head(
                self._line,
                fields,
                downstream.policy.identity_lines(
                    fields, downstream.source, downstream.datacenter, downstream.address
                ),
                deadline_lines(fields, left_s, self._machine.timeouts.hop_s),
                send.routed,
            )
        else:
            head = outside_head(self._line, fields, send)
        if self._upload is None:
            upstream.send_request(self, head + self._body)
            return
        if self._is_uploading():
            self._machine.uploads(downstream.now())
        self._upload_paused = fields.control.expects_continue and not self._upload.received_bytes
        if self._is_uploading() and not self._upload_paused:
            downstream.timer.set(downstream.now() + downstream.stall_s)
        downstream.set_reading(on=True)
        upstream.send_request(self, head + self._upload.start_attempt())

    def _fail_connecting(self, why: str, cause: Cause | None = None) -> None:
        assert self._send is not None
        instance = self._send.instance
        self._failure = f"{join_host_port(instance.address, instance.port)}: {why}"
        self._log_failure(why)
        self._fail_attempt(Failure.CONNECT, cause)

    def _log_failure(self, why: str) -> None:
        """Log why the connection of an outbound attempt failed."""
        downstream, send = self._downstream, self._send
        if send is not None and downstream.policy.direction == "outbound":
            downstream.pools.failures.add(self._upstream_name, send.instance, why, downstream.now())

    def _fail_attempt(self, failure: Failure, cause: Cause | None = None) -> None:
        """Report an attempt without a response, and carry out the next step."""
        assert self._machine is not None
        now_s = self._downstream.now()
        outcome = Outcome(failure=failure, cause=cause, duration_s=now_s - self._sent_s)
        step = self._machine.finished(
            outcome, now_s, replayable=self._is_replayable(), uploading=self._awaits_client(outcome)
        )
        self._carry_out(step, now_s)

    def _is_replayable(self) -> bool:
        return self._upload is None or self._upload.replayable

    # -- streamed request body -----------------------------------------------------------------

    def _is_uploading(self) -> bool:
        """Tell whether a part of the request body has yet to arrive."""
        return self._upload is not None and not self._upload.complete

    def _awaits_client(self, outcome: Outcome) -> bool:
        """Tell whether the body is incomplete, and not because the instance hangs."""
        upload = self._upload
        if upload is None or upload.complete:
            return False
        return not (outcome.timed_out and self._upload_paused and upload.received_bytes)

    def upload_received(self, content: bytes, trailers: bytes | None) -> None:
        """Forward a part of the body; buffer it while there is no connection to an instance."""
        upload, upstream = self._upload, self._upstream
        assert upload is not None
        data = upload.add(content, trailers, sent=upstream is not None)
        if upstream is None or upstream.transport is None:
            if upload.full:
                self._downstream.set_reading(on=False)
            return
        self._upload_paused = False
        upstream.transport.write(data)
        self._restart_timer(complete=upload.complete)

    def _restart_timer(self, *, complete: bool) -> None:
        """Restart the timer after a part of the request body was forwarded.

        Args:
            complete: The instance has the whole request. Its time limit and the measured duration
                of the attempt start now, as in Envoy. Otherwise the client must send the next part
                within `stall_s`, unless the upload is paused.
        """
        downstream, now_s = self._downstream, self._downstream.now()
        if complete:
            assert self._send is not None
            self._upload_s = now_s - self._sent_s
            self._sent_s = now_s
            downstream.timer.set(now_s + self._send.timeout_s)
        elif not self._upload_paused:
            downstream.timer.set(now_s + downstream.stall_s)

    def upload_failed(self, error: ProtocolError) -> None:
        """Abandon the call and send an error response."""
        self._abandon()
        head, body = self._downstream.rejection(error)
        self._write_local(error.http_status, Reason.BAD_REQUEST.value, error.message, head, body)

    def set_sending(self, *, on: bool) -> None:
        """Pause or resume reading the request body, as the instance reads more slowly."""
        downstream, send = self._downstream, self._send
        self._upload_paused = not on
        downstream.set_reading(on=on)
        if send is not None and self._is_uploading():
            # The limit applies to the side that the upload waits for: the client or the instance.
            downstream.timer.set(downstream.now() + (downstream.stall_s if on else send.timeout_s))

    # -- response ------------------------------------------------------------------------------

    def interim_received(self, head: ResponseHead) -> None:
        """Forward an interim response (1xx); HTTP/1.0 clients don't know them."""
        if self._is_uploading() and self._upload_paused:  # it may be "100 Continue"
            self._upload_paused = False
            self._downstream.timer.set(self._downstream.now() + self._downstream.stall_s)
        if not self._line.http10:
            self._downstream.transport.write(head.encoded + b"\r\n")

    def response_received(
        self, head: ResponseHead, content: bytes, trailers: bytes | None
    ) -> ResponseRelay | None:
        """Report the head of a response to the mesh, then forward it or carry out the next step.

        Args:
            head: The head.
            content: The part of the body that arrived with it.
            trailers: Encoded trailers of a complete response; None while more of the body follows.

        Returns:
            Receiver of the rest of the body; None if there is no rest to forward.
        """
        assert self._machine is not None
        switched = head.status == SWITCHED
        if switched and (self._is_uploading() or not self._fields.control.upgrade):
            self._close_upstream()
            self._fail_attempt(Failure.RESET)
            return None
        now_s = self._downstream.now()
        outcome = Outcome(status=head.status, duration_s=now_s - self._sent_s)
        step = self._machine.finished(
            outcome,
            now_s,
            headers=head.headers,
            replayable=self._is_replayable(),
            uploading=self._upload is not None and self._awaits_client(outcome),
        )
        if isinstance(step, Done) and not switched:
            return self._write_response(step, head, content, trailers, now_s)
        if not isinstance(step, Done):
            self._release_upstream(now_s, complete=trailers is not None)
            self._carry_out(step, now_s)
        else:
            self._switch(step, head, content)
        return None

    def _switch(self, step: Done, head: ResponseHead, content: bytes) -> None:
        """Forward a response with status 101, and all bytes after it."""
        lines = response_lines(head, step.routed)
        self._join(b"%b%b\r\n%b" % (lines, upgrade_lines(head.upgrade), content), head.status)

    def _write_response(
        self,
        step: Done,
        head: ResponseHead,
        content: bytes,
        trailers: bytes | None,
        now_s: float,
    ) -> ResponseRelay | None:
        """Write the head and `content`; return the relay of the rest of the body, if any."""
        assert self._machine is not None
        downstream = self._downstream
        if (
            self._plain
            and trailers == b""
            and head.length >= 0
            and step.routed.unchanged
            and step.bandwidth is None
            and self._machine.last_good is None
        ):
            # Fast path for most responses: the same result as below.
            self._release_upstream(now_s, complete=True)
            self._machine.close(now_s)
            self._end(head.status, "", "", len(content))
            lines = head.encoded if head.has_date else head.encoded + downstream.date()
            self._soon(downstream.respond, lines, content, now_s)  # may start the next request
            return None
        relay = self._response_relay(self._machine)
        writer = ResponseWriter(
            downstream.transport, self._line, self._fields, last=self._is_last()
        )
        if step.bandwidth is not None:
            writer.limit_bandwidth(step.bandwidth, downstream.now, relay.set_receiving)
        if self._machine.last_good is not None:
            writer.copy_to(self._machine.last_good, self._call, head)
        date = b"" if head.has_date else downstream.date()
        writer.begin(head, step.routed, content, complete=trailers == b"", date=date)
        relay.begin(writer, trailers)
        return relay if trailers is None else None

    def _response_relay(self, machine: CallMachine) -> ResponseRelay:
        """Hand both connections over to a relay of the response body."""
        upstream, self._upstream = self._upstream, None
        assert upstream is not None
        assert self._send is not None
        deadline_s = self._send.deadline_s + self._upload_s
        self._downstream.active = relay = ResponseRelay(
            self._downstream, machine, self._upload, upstream, self._pool, deadline_s, self._end
        )
        return relay

    def connection_failed(self, why: str, *, response_began: bool) -> None:
        """Fail the attempt, or repeat it if the instance had just closed an idle connection."""
        self._failure = why
        upstream, self._upstream = self._upstream, None
        if upstream is not None:
            self._rejected = upstream.rejected
        if (
            upstream is not None
            and upstream.used
            and not response_began
            and self.method in IDEMPOTENT
            and self._is_replayable()
        ):
            # The instance closed the connection while it was idle, which is not a failed request.
            assert self._send is not None
            self._connect(self._send)
        else:
            self._log_failure(why.partition(": ")[0] if self._rejected else why)
            self._fail_attempt(Failure.RESET, upstream.cause if upstream else None)

    def set_receiving(self, on: bool) -> None:
        """Pause or resume reading from the instance."""
        upstream = self._upstream
        if upstream is not None:
            upstream.set_reading(on=on)

    # -- tunnels -------------------------------------------------------------------------------

    def _open_tunnel(self, upstream: UpstreamConnection) -> None:
        """Report a new connection for CONNECT to the mesh as status 200, and carry out the step.

        For `Done`, the client gets "200 Connection established" and the two connections are joined.
        For any other step, the new connection is closed.
        """
        assert self._machine is not None
        now_s = self._downstream.now()
        self._upstream = upstream
        outcome = Outcome(status=200, duration_s=now_s - self._sent_s)
        step = self._machine.finished(outcome, now_s)
        if isinstance(step, Done):
            self._join(b"HTTP/1.1 200 Connection established\r\n\r\n" + upstream.early, 200)
        else:
            self._close_upstream()
            self._carry_out(step, now_s)

    def _join(self, response: bytes, status: int) -> None:
        """Write a response, and forward all later bytes in both directions.

        Args:
            response: The head, and bytes of the new protocol that followed it.
            status: HTTP status of the response.
        """
        downstream, machine = self._downstream, self._machine
        upstream, self._upstream = self._upstream, None
        assert machine is not None
        assert upstream is not None
        instance = upstream.transport
        assert instance is not None
        downstream.transport.write(response)
        instance.write(downstream.detach())

        def on_closed() -> None:
            machine.close(downstream.now())
            self._end(status, "", "", tunnel.sent_bytes[1])
            downstream.tunnel_closed()

        idle_s = machine.timeouts.idle_s or math.inf
        tunnel = Tunnel(downstream.transport, instance, idle_s, downstream.now, on_closed)
        downstream.tunnel_opened(tunnel, machine)
        # Keep the current back pressure: `resume_writing` of the tunnel ends it.
        if upstream.write_paused:
            downstream.transport.pause_reading()
        if downstream.write_paused:
            instance.pause_reading()

    # -- end -----------------------------------------------------------------------------------

    def client_disconnected(self) -> None:
        """Abandon the call."""
        if self._phase is not _OVER:
            self._abandon()
            self._end(0, "", "the client disconnected")

    def _abandon(self) -> None:
        """Release everything that the call holds."""
        self._close_upstream()
        if self._machine is not None:
            self._machine.abandon(self._downstream.now(), uploading=self._is_uploading())

    def _end(self, status: int, reason: str, detail: str, sent_bytes: int = 0) -> None:
        """Mark the request as over, and report it to the observer.

        Args:
            status: HTTP status that the client got; 0 for none.
            reason: Reason for which the mesh answered itself; "" for a response of an instance.
            detail: Details of that, or of a broken connection.
            sent_bytes: Length of the response body.
        """
        self._phase = _OVER
        observer = self._downstream.policy.observer
        if observer.looks and self._is_reported(status):
            observer.ended(self._exchange(status, reason, detail, sent_bytes))

    def _is_reported(self, status: int) -> bool:
        """Tell whether the observer gets a request that ended with a status."""
        del status
        return True

    def _exchange(self, status: int, reason: str, detail: str, sent_bytes: int) -> Exchange:
        downstream, machine, upload = self._downstream, self._machine, self._upload
        duration_s = downstream.now() - self._began_s
        return Exchange(
            direction=downstream.policy.direction,
            upstream=self._upstream_name,
            source=downstream.source,
            peer=downstream.address,
            method=self.method,
            target=self._line.target,
            status=status,
            reason=reason,
            detail=detail,
            instance=self._send.instance.key if self._send is not None else "",
            attempts=machine.attempts if machine is not None else 0,
            sent_bytes=sent_bytes,
            received_bytes=len(self._body) if upload is None else upload.received_bytes,
            began_unix_s=downstream.unix_s() - duration_s,
            duration_s=duration_s,
            traceparent=self._fields.traceparent,
            parent=self._received_traceparent,
        )

    def _release_upstream(self, now_s: float, *, complete: bool) -> None:
        """Return the connection to its pool.

        Args:
            now_s: Monotonic seconds.
            complete: The response was read completely. Otherwise, or if the request body is still
                arriving, the pool closes the connection.
        """
        upstream, self._upstream = self._upstream, None
        if upstream is not None:
            self._pool.release(upstream, now_s, complete=complete and not self._is_uploading())

    def _close_upstream(self) -> None:
        upstream, self._upstream = self._upstream, None
        if upstream is not None:
            upstream.close()
