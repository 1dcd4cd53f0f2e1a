"""Retries of a request over several servers.

A request has a deadline. It is sent to the server that answered last, then to the others, then
again after a backoff, as long as a repetition is safe (see `Request.may_repeat`): reads and writes
with a request id always are, other requests only after a definite failure. The error that is
raised at the end says what the caller may assume: once an attempt may have taken effect, a later
definite failure of a repetition does not hide it.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from random import Random

from raftreg.client.failures import transient
from raftreg.client.http import Response
from raftreg.client.retry import AddressPool, Backoff
from raftreg.client.stream import Stream
from raftreg.client.transport.hedge import Hedge, Late
from raftreg.client.transport.progress import Progress
from raftreg.client.transport.request import Request
from raftreg.errors import DeadlineExceeded, IssuerDown, RaftregError, UnknownOutcome, Unreachable
from raftreg.runtime.clock import Clock
from raftreg.runtime.tracebacks import without_frames

#: A write is repeated only with this much time left, in seconds.
_LAST_ATTEMPT_S = 1.0


class Attempts:
    """All attempts of one request: their time limits and their failures.

    Args:
        limit_s: Time limit of all attempts together, in seconds.
        attempt_s: Time limit of each attempt while there is another server to try, in seconds.
        repeat_s: Seconds after which no further attempt begins; None: `limit_s`.
        reads: The request changes nothing.

    Attributes:
        wait_s: The part of both limits for which a server may hold the response back.
        is_extended: Progress postpones `limit_s`. It always postpones `attempt_s`.
        is_limited: The present attempt is given up after `attempt_s`, for one at another server.
    """

    def __init__(
        self, limit_s: float, attempt_s: float, repeat_s: float | None, *, reads: bool
    ) -> None:
        now = _now()
        self.limit_s = limit_s
        self.attempt_s = attempt_s
        self.wait_s = 0.0
        self.is_extended = self.is_limited = False
        self.server = ""  # URL of the server whose response is awaited
        self._repeats_until = now + (limit_s if repeat_s is None else repeat_s)
        self._reads = reads
        self._ends_at = now + limit_s
        self._began_at = now
        self._longest_s = 0.0
        self._last: RaftregError | None = None
        self._indefinite: RaftregError | None = None

    @property
    def is_in_doubt(self) -> bool:
        """True if a failed attempt may have taken effect."""
        return self._indefinite is not None

    def deadline(self, progress: Progress) -> asyncio.Timeout:
        """Return the time limit of all attempts."""
        limit = asyncio.timeout(self.limit_s)
        if self.is_extended:
            progress.limits = {limit: self.limit_s - self.wait_s}
        return limit

    def begin(self, server: str, *, is_limited: bool) -> None:
        """Record the start of an attempt.

        Args:
            server: URL of its server.
            is_limited: It ends after `attempt_s`, so it needs no more time than that.

        Raises:
            RaftregError: The request's final error, when the time for repetitions is over, or when
                the deadline would probably interrupt this attempt of a write. In the second case
                all earlier attempts were refused, so it is still certain that nothing happened.
        """
        now = _now()
        if self._last is not None and now >= self._repeats_until:
            raise self.final_error()
        refused = not self._reads and self._last is not None and self._indefinite is None
        needed_s = max(min(_LAST_ATTEMPT_S, self.limit_s / 4), self._longest_s * 1.25)
        if is_limited:
            needed_s = min(needed_s, self.attempt_s)
        if refused and self._ends_at - now < needed_s:
            raise self.final_error()
        self.server, self.is_limited = server, is_limited
        self._began_at = now

    def fail(self, error: RaftregError) -> None:
        """Record the failure of the current attempt, and mark the error as that of a read."""
        self.server = ""
        self._longest_s = max(self._longest_s, _now() - self._began_at)
        without_frames(error).of_read = self._reads
        if self._last is None or not isinstance(error, Unreachable):
            self._last = error  # a server's own error tells more than an unreachable server
        if error.may_have_taken_effect:
            self._indefinite = error

    def end_round(self) -> None:
        """Raise the final error if the issuer of a login is down: each server is asked once."""
        if isinstance(self._last, IssuerDown):
            raise self.final_error()

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        """Forget the errors, whose tracebacks refer to this object. `final_error` is then wrong."""
        without_frames(self._last)
        self._last = self._indefinite = None

    def final_error(self) -> RaftregError:
        """Return the error to raise when no further attempt is possible."""
        if self._last is None:
            return Unreachable("no attempt could be made in time")
        if self._indefinite is None or self._indefinite is self._last:
            return self._last
        return UnknownOutcome(
            f"{self._indefinite.message}; it may have taken effect (last: {self._last.message})"
        )

    def timeout_error(self) -> RaftregError:
        """Return the error to raise when the deadline has passed."""
        if not self.server or (self._reads and self._last is not None):
            return self.final_error()  # for a read, the earlier failure tells more
        before = f"; before: {self._last.message}" if self._last else ""
        error = DeadlineExceeded(f"{self.server}: no answer within {self.limit_s:g} s{before}")
        error.of_read = self._reads
        return error


class Retries:
    """Tries the servers of a client until one of them answers.

    Args:
        pool: Orders the servers, and learns the result of each attempt.
        clock: Source of time.
        rng: Source of jitter.
        backoff: Waits between rounds over all servers.
        hedges: See `RegistryClient`.
    """

    def __init__(
        self, pool: AddressPool, clock: Clock, rng: Random, backoff: Backoff, hedges: int
    ) -> None:
        self._pool = pool
        self._clock = clock
        self._rng = rng
        self._backoff = backoff
        self._hedges = hedges

    def run[Answer: (Response, Stream)](
        self, send: Callable[[str], Awaitable[Answer]], request: Request, attempts: Attempts
    ) -> Awaitable[Answer]:
        """Call `send` with servers until it returns a result."""
        if self._hedges and request.idempotent:
            return self._try_hedged(send, request, attempts)
        return self._try_in_turn(send, request, attempts)

    async def _try_hedged[Answer: (Response, Stream)](
        self, send: Callable[[str], Awaitable[Answer]], request: Request, attempts: Attempts
    ) -> Answer:
        """Do as `_try_in_turn`, but let each late attempt go on beside the next ones."""
        hedge = Hedge(send, _is_final, self._hedges)

        async def add(server: str) -> Answer:
            try:
                return await hedge.add(server, attempts.attempt_s)
            except Late:
                late = f"{server}: no answer within {attempts.attempt_s:g} s"
                raise DeadlineExceeded(late) from None

        async with hedge:
            return await self._try_in_turn(add, request, attempts)

    async def _try_in_turn[Answer: (Response, Stream)](
        self, send: Callable[[str], Awaitable[Answer]], request: Request, attempts: Attempts
    ) -> Answer:
        """Call `send` with one server after the other, in rounds, until it returns a result."""
        try:
            async with attempts.deadline(request.progress):
                for round_number in itertools.count():
                    servers = [*request.progress.begun, *self._pool.order(self._clock.monotonic())]
                    if not servers:
                        attempts.fail(Unreachable("no server is known yet"))
                    for server in dict.fromkeys(servers):
                        has_others = len(self._pool) > 1 and not self._hedges
                        attempts.begin(server, is_limited=request.idempotent and has_others)
                        try:
                            result = await send(server)
                        except RaftregError as error:
                            self._failed(error, request, attempts)
                        else:
                            self._pool.succeeded(result.address)
                            return result
                    attempts.end_round()
                    await asyncio.sleep(self._backoff.delay_s(round_number, self._rng))
        except TimeoutError as error:
            if attempts.server:
                self._pool.failed(attempts.server, self._clock.monotonic(), silent=True)
            raise attempts.timeout_error() from without_frames(error)
        raise AssertionError("rounds never end")

    def _failed(self, error: RaftregError, request: Request, attempts: Attempts) -> None:
        """Record a failed attempt.

        Raises:
            RaftregError: The request's final error, when it must not be repeated.
        """
        server = attempts.server
        attempts.fail(error)
        if isinstance(error, IssuerDown):
            return  # the server is healthy, but another one may reach the issuer
        if not transient(error):
            raise error
        silent = isinstance(error, DeadlineExceeded)
        self._pool.failed(server, self._clock.monotonic(), silent=silent)
        if not request.may_repeat(error):
            raise attempts.final_error() from error


async def within[T](attempts: Attempts, request: Request, server: str, result: Awaitable[T]) -> T:
    """Await the result of one attempt.

    Raises:
        DeadlineExceeded: The attempt made no progress within its time limit.
    """
    limit_s, limits = attempts.attempt_s, request.progress.limits
    scope = asyncio.timeout(limit_s)
    limits[scope] = limit_s - attempts.wait_s
    try:
        async with scope:
            return await result
    except TimeoutError as error:
        if not scope.expired():
            raise  # the deadline of the whole request
        raise DeadlineExceeded(f"{server}: no answer within {limit_s:g} s") from error
    finally:
        del limits[scope]


def _is_final(error: Exception) -> bool:
    return not (isinstance(error, RaftregError) and transient(error))


def _now() -> float:
    return asyncio.get_running_loop().time()
