"""Calls of `MeshClient`: carry out the decisions of the mesh, and create the `Response`."""

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import partial
from types import TracebackType
from typing import Final, Self

import aiohttp
from multidict import CIMultiDict, CIMultiDictProxy

from raftreg.core.config.entries.mesh_settings import Bandwidth
from raftreg.dataplane.client.context import inherited
from raftreg.dataplane.client.request import Request
from raftreg.dataplane.client.response import Response
from raftreg.dataplane.observe import Exchange, Observer
from raftreg.errors import ConnectionLost, DeadlineExceeded, MeshRefused, RaftregError, Unanswered
from raftreg.mesh.advice import advice
from raftreg.mesh.resilience.last_good import Answer as CachedResponse
from raftreg.mesh.steps import Done, Refusal, Send, Substitute, Wait
from raftreg.mesh.types import Reason
from raftreg.runtime.clock import Clock

#: Headers on the encoding of a body; a cached body is stored decoded.
_ENCODING_HEADERS: Final = frozenset({"content-encoding", "content-length", "transfer-encoding"})


class Waker:
    """Interruptible wait of one call; the mesh calls it when a place in a bulkhead is free."""

    __slots__ = ("_future", "_woken")

    def __init__(self) -> None:
        self._future: asyncio.Future[None] | None = None
        self._woken = False

    def __call__(self) -> None:
        """End the current wait, or the next one if there is none."""
        self._woken = True
        if self._future is not None and not self._future.done():
            self._future.set_result(None)

    async def wait(self, seconds: float) -> None:
        """Wait for a time, or until woken. Returns at once if woken since the last wait."""
        if not self._woken and seconds > 0.0:
            loop = asyncio.get_running_loop()
            self._future = loop.create_future()
            timer = loop.call_later(seconds, self)
            try:
                await self._future
            finally:
                timer.cancel()
                self._future = None
        self._woken = False


class ClientCall:
    """A call under way; a context manager that releases everything that the call holds.

    An exception in the block, cancellation included, abandons the call.

    Args:
        request: Sends the attempts.
        deadline_s: Time by which the call must have ended, in monotonic seconds. The deadline
            of the context applies, too.
        now_s: Returns monotonic seconds.
        on_ended: Called once after the call; None: nobody is interested.

    Attributes:
        machine: State machine of the call, which makes the decisions.
        status: HTTP status that the caller got; 0 for none.
        reason: Reason for which there was no response of the service; "" otherwise.
        detail: Details of the reason.
        read_bytes: Length of the response body that was read so far.
    """

    __slots__ = (
        "_now_s",
        "_on_ended",
        "_waker",
        "detail",
        "machine",
        "read_bytes",
        "reason",
        "request",
        "status",
    )

    def __init__(
        self,
        request: Request,
        deadline_s: float,
        now_s: Callable[[], float],
        on_ended: Callable[[ClientCall], None] | None = None,
    ) -> None:
        self._waker = Waker()
        self.request = request
        request.now_s = now_s
        self.machine = request.machine = request.mesh.begin(
            request.upstream,
            request.call,
            now_s(),
            request_target=request.target,
            wake=self._waker,
            deadline_s=deadline_s,
            inherited_s=inherited().deadline_s,
        )
        self.status = 0
        self.reason = self.detail = ""
        self.read_bytes = 0
        self._now_s = now_s
        self._on_ended = on_ended

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc_type is None:
            self.machine.close(self._now_s())
        else:
            self.machine.abandon(self._now_s(), uploading=self.request.upload.awaits_caller)
        self.request.end()
        if self._on_ended is not None:
            self._on_ended(self)

    async def response(self) -> Response:
        """Make the call, and return its response or a fallback.

        Raises:
            RaftregError: See `decided`.
        """
        end = await self.decided()
        return await self._response(end) if isinstance(end, Done) else self._fallback(end)

    async def decided(self) -> Done | Substitute:
        """Make attempts until the mesh accepts a response (`request.response`), or a fallback.

        Raises:
            MeshRefused: There is neither.
            RaftregError: The request can't be sent, or its response is too long.
        """
        machine, request, now_s = self.machine, self.request, self._now_s
        while True:
            step = machine.step
            if isinstance(step, Send):
                if request.upload.is_stream:
                    machine.uploads(now_s())
                outcome = await request.send(step)
                after = machine.finished(
                    outcome,
                    now_s(),
                    headers=request.response_headers,
                    replayable=request.upload.replayable,
                    uploading=request.upload.awaits_caller,
                )
                if isinstance(after, Done):
                    return after
                request.drop_response()
            elif isinstance(step, Wait):
                await self._waker.wait(step.until_s - now_s())
                machine.resume(now_s())
            elif isinstance(step, Refusal):
                raise self._refused(step)
            else:
                return step

    def _refused(self, step: Refusal) -> MeshRefused:
        self.status, self.reason, self.detail = step.status, step.reason.value, step.detail
        kind = Unanswered if self.request.may_have_acted else MeshRefused
        upstream, attempts = self.request.upstream, self.machine.attempts
        text = advice(step, attempts)
        if step.reason is Reason.NO_INSTANCE and "." in upstream:
            text += " To call a host outside the mesh, list it in `outside`."
        if self.request.last_error:
            text += f" ({self.request.last_error})"
        return kind(upstream, step, attempts, text)

    async def _response(self, done: Done) -> Response:
        """Create the response with the header changes of the route.

        If the body was read already, it is also cached for fallbacks, and delayed by an injected
        fault. Otherwise the caller streams it.
        """
        request = self.request
        response, body = request.response, request.body
        assert response is not None
        self.status = response.status
        headers = response.headers
        if done.routed.response:
            changed = done.routed.response.applied(headers.items())
            headers = CIMultiDictProxy(CIMultiDict(changed))
        if body is not None:
            self.read_bytes = len(body)
            self._cache(response.status, headers, body)
            if done.bandwidth is not None:
                await self._delay(len(body), done.bandwidth)
        return Response(
            response.status,
            headers,
            body,
            stream=partial(self._stream, response, done.bandwidth) if body is None else None,
            body_bytes_max=request.body_bytes_max,
            url=request.url,
            instance=request.instance,
            attempts=self.machine.attempts,
        )

    def _fallback(self, end: Substitute) -> Response:
        answer = end.answer
        self.status, self.reason, self.detail = answer.status, end.reason.value, "fallback"
        self.read_bytes = len(answer.body)
        return Response(
            answer.status,
            CIMultiDictProxy(CIMultiDict(answer.headers)),
            answer.body,
            url=self.request.url,
            attempts=self.machine.attempts,
            instead_of=end.reason,
        )

    def _cache(self, status: int, headers: CIMultiDictProxy[str], body: bytes) -> None:
        """Store a good response for later fallbacks, if the service's settings ask for that."""
        last_good = self.machine.last_good
        if last_good is None:
            return
        joined: dict[str, str] = {}
        for name, value in headers.items():
            before = joined.get(name.lower())
            joined[name.lower()] = value if before is None else f"{before}, {value}"
        call = self.request.call
        if last_good.wants(call, status, joined):
            lines = tuple(line for line in joined.items() if line[0] not in _ENCODING_HEADERS)
            cached = CachedResponse(status=status, headers=lines, body=body)
            last_good.keep(call, self.request.target, cached, self._now_s())

    async def _stream(
        self, response: aiohttp.ClientResponse, bandwidth: Bandwidth | None
    ) -> AsyncIterator[bytes]:
        """Yield the body as it arrives; report a failure to the mesh.

        At the deadline only silence is a failure, not a long download or a slow reader.
        """
        began_s = asked_s = self._now_s()
        try:
            async for chunk in response.content.iter_any():
                self.read_bytes += len(chunk)
                if bandwidth is not None:
                    await self._delay(len(chunk), bandwidth)
                yield chunk
                asked_s = self._now_s()
        except (aiohttp.ClientError, OSError, RuntimeError) as error:
            # RuntimeError: the response was closed by this client.
            now_s = self._now_s()
            is_over = now_s >= self.machine.deadline_s
            was_silent = asked_s < (began_s + self.machine.deadline_s) / 2
            self.machine.close(now_s, broke=was_silent or not is_over)
            if is_over:
                raise self._too_late() from error
            url = self.request.url
            raise ConnectionLost(
                f"{url}: the connection failed in the middle of the response: {error}"
            ) from error

    async def _delay(self, size_bytes: int, bandwidth: Bandwidth) -> None:
        """Wait for the time that bytes take at the bandwidth of an injected fault.

        Raises:
            DeadlineExceeded: The call's deadline passes before that.
        """
        wait_s = size_bytes / bandwidth.bytes_per_s
        left_s = self.machine.deadline_s - self._now_s()
        await asyncio.sleep(min(wait_s, left_s))
        if wait_s > left_s:
            raise self._too_late()

    def _too_late(self) -> RaftregError:
        return DeadlineExceeded(
            f"{self.request.url}: the time limit passed in the middle of the response"
        )


def reporter(
    observer: Observer, clock: Clock, received: str, sent: str
) -> Callable[[ClientCall], None]:
    """Return a function that reports a call to an observer; the call begins now.

    Args:
        observer: Receives the call after its end.
        clock: Source of time.
        received: `traceparent` of the request for which the call is made; "" for none.
        sent: `traceparent` of the call itself; "" for none.
    """
    began_s, began_unix_s = clock.monotonic(), clock.wall()

    def report(call: ClientCall) -> None:
        request = call.request
        observer.ended(
            Exchange(
                direction="outbound",
                upstream=request.upstream,
                source=request.call.source,
                method=request.call.method,
                target=request.target,
                status=call.status,
                reason=call.reason,
                detail=call.detail,
                instance=request.instance,
                attempts=call.machine.attempts,
                sent_bytes=call.read_bytes,
                received_bytes=request.upload.sent_bytes,
                began_unix_s=began_unix_s,
                duration_s=clock.monotonic() - began_s,
                traceparent=sent,
                parent=received,
            )
        )

    return report
