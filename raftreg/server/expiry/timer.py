"""Parts that the leader's expiry loops share: leases, keys with a TTL, external TTL checks."""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from raftreg.errors import NoLeader
from raftreg.runtime.clock import Clock

STALL_S = 0.25  #: a timer that fires later than this shows that the process was stalled
STALL_GRACE_MAX_S = 2.0
OUTCOME_TIMEOUT_S = 2.0  #: longest time that a renewal waits for a pending expiry
#: An expiry waits for its outcome or the end of the term. If a slow one were proposed again, the
#: repetition could hit a host that has returned.
EXPIRY_TIMEOUT_S = 86_400.0


class ExpiryTimer:
    """Sleeps until the next expiry is due, and notices stalls of this process.

    During a stall this server receives no renewals. So after one, nothing may expire for as long as
    the stall lasted (at most `STALL_GRACE_MAX_S`): see `blocked`.

    Args:
        clock: Source of time.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._woken = asyncio.Event()
        self._blocked_until_s = float("-inf")

    @property
    def blocked(self) -> bool:
        """Report whether nothing may expire now."""
        return self._clock.monotonic() < self._blocked_until_s

    def block(self, for_s: float) -> None:
        """Let nothing expire during the next `for_s` seconds."""
        self._blocked_until_s = max(self._blocked_until_s, self._clock.monotonic() + for_s)

    def wake(self) -> None:
        """End the current sleep: the next expiry may have changed, or a test moved the clock."""
        self._woken.set()

    async def sleep(self, for_s: float) -> None:
        """Sleep, and block expiries if that took much longer than asked.

        Args:
            for_s: Seconds; extended to the end of a block. Below 0 counts as 0.
        """
        now_s = self._clock.monotonic()
        due_s = max(now_s + max(for_s, 0.0), self._blocked_until_s)
        self._woken.clear()
        if due_s <= now_s:
            await asyncio.sleep(0)
            return
        try:
            async with asyncio.timeout(due_s - now_s):
                await self._woken.wait()
        except TimeoutError:
            pass
        self.block_if_late(due_s)

    def block_if_late(self, due_s: float) -> None:
        """Block expiries if this process should have run much earlier, at a monotonic time."""
        late_s = self._clock.monotonic() - due_s
        if late_s > STALL_S:
            self.block(min(late_s, STALL_GRACE_MAX_S))


class PendingExpiries:
    """Expiries that were proposed and have no known outcome yet.

    A renewal waits for the outcome. Otherwise it could be confirmed, and the lease expire after it.
    """

    def __init__(self) -> None:
        self._outcomes: dict[str, asyncio.Event] = {}

    def __contains__(self, key: str) -> bool:
        return key in self._outcomes

    @contextmanager
    def proposing(self, key: str) -> Iterator[None]:
        """Mark an expiry as pending until the block ends."""
        outcome = self._outcomes[key] = asyncio.Event()
        try:
            yield
        finally:
            outcome.set()
            if self._outcomes.get(key) is outcome:
                del self._outcomes[key]

    def clear(self) -> None:
        """Forget all expiries and wake everything that waits."""
        for outcome in self._outcomes.values():
            outcome.set()
        self._outcomes.clear()

    async def wait(self, keys: Iterable[str]) -> bool:
        """Wait until none of these expiries is pending; False if none was.

        Raises:
            NoLeader: The outcome stays unknown for longer than `OUTCOME_TIMEOUT_S`.
        """
        if not self._outcomes:
            return False
        outcomes = [self._outcomes[key] for key in keys if key in self._outcomes]
        try:
            async with asyncio.timeout(OUTCOME_TIMEOUT_S):
                for outcome in outcomes:
                    await outcome.wait()
        except TimeoutError:
            raise NoLeader from None
        return bool(outcomes)
