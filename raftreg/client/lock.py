"""A distributed lock as an async context manager, and the session handling shared with semaphores.

The layout is Consul's ("Leader Election" guide; `consul lock`): a session acquires a key. Two
tasks guard the lock: the renewal of the session, and a blocking query on the key. If either fails,
the body is cancelled and `LockLost` is raised in its place.

A session can end right after a renewal, by a check, a request or a restore, and a holder that is
cut off does not see that. So the session's lock delay covers the whole time for which the holder
trusts a renewal, and its time to stop (`Timing`).

Each renewal also tells whether the session's host is drained. That is a request, not a loss: the
session is renewed until the block has ended, and the release then has no lock delay.

No lock service can stop a paused holder in time (M. Kleppmann, "How to do distributed locking",
2016). The resource that the lock protects can check `fencing_token` instead.
"""

import asyncio
import logging
import sys
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import aclosing, asynccontextmanager
from types import TracebackType
from typing import Self

import msgspec

from raftreg.client.failures import transient
from raftreg.client.kv import KVAPI
from raftreg.client.requester import Requester
from raftreg.client.retry import Backoff
from raftreg.client.sessions import SessionAPI, renewal
from raftreg.errors import Conflict, HandedOver, LockLost, RaftregError
from raftreg.model import LOCK_DELAY_S_MAX, SessionBehavior

#: Marks keys that are locks, so that a lock does not overwrite data (Consul's value).
LOCK_FLAGS = 0x2DDCCBC058A50C18
_RELEASE_TIMEOUT_S = 5.0
#: A lost lock needs no release, and the body's caller should get `LockLost` soon.
_LOST_TIMEOUT_S = 0.5
#: For a free key that can't be acquired: the registry does not tell when its lock delay ends.
_LOCK_DELAY_BACKOFF = Backoff(first_s=0.2, max_s=1.0)
#: Lock delay for each second that a holder counts: clocks drift, and timers fire late.
_MARGIN = 1.1
#: A long grace shortens the trust in a renewal to no less than this, the shortest usual TTL.
_TRUST_S_MIN = 10.0
#: Longest time between renewals, which is also the time to notice a drain.
_RENEWAL_S_MAX = 10.0
_DRAINED = "the host of its session is in maintenance"

_log = logging.getLogger(__name__)


class LockOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of a lock.

    Attributes:
        value: Value of the key while it is locked.
        ttl_s: TTL of the session (10 s to 24 h). The lock counts as lost after this time without a
            renewal, or after 54 s less `grace_s` if that is shorter.
        lock_delay_s: Least time for which nobody gets the lock after its session has ended. It is
            raised to cover the holder's time to notice a loss, and `grace_s`.
        grace_s: Seconds that the holder needs to stop after a loss; at most 44 are granted.
        behavior: Effect on the key when its holder is lost.
        wait_s: Longest wait for the lock, in seconds; None: no limit; 0: one attempt.
        session_name: Description of the session, for people.
        node: Node of the session; "": that of the agent or server asked.
        checks: Node checks that end the session when critical; None: serfHealth.
        flags: Flags of the key; a key with other flags is not locked.
        monitor_patience_s: Seconds for which the watch of the key may fail before the lock counts
            as lost; None: as long as the session is renewed.
        hand_over: Take no lock while the session's host is drained; `lead` also ends its work
            then. None: True for `lead`, otherwise False.
    """

    value: bytes = b""
    ttl_s: float = 15.0
    lock_delay_s: float = 15.0
    grace_s: float = 5.0
    behavior: SessionBehavior = SessionBehavior.RELEASE
    wait_s: float | None = None
    session_name: str = ""
    node: str = ""
    checks: tuple[str, ...] | None = None
    flags: int = LOCK_FLAGS
    monitor_patience_s: float | None = None
    hand_over: bool | None = None


class Timing(msgspec.Struct, frozen=True):
    """The times of a lock, chosen so that a holder has stopped before the next one starts.

    Attributes:
        trust_s: Time from the sending of the last successful renewal until the lock counts as lost.
        grace_s: Time that the holder then has to stop.
        lock_delay_s: Lock delay of the session; longer than both together.
    """

    trust_s: float
    grace_s: float
    lock_delay_s: float

    @classmethod
    def of(cls, options: LockOptions) -> Timing:
        """Return the times of the options, shortened if the longest lock delay can't cover them."""
        both_s = LOCK_DELAY_S_MAX // _MARGIN
        grace_s = min(max(options.grace_s, 0.0), both_s - _TRUST_S_MIN)
        trust_s = min(options.ttl_s, both_s - grace_s)
        return cls(trust_s, grace_s, max(options.lock_delay_s, (trust_s + grace_s) * _MARGIN))


class BaseLock(ABC):
    """A lock or semaphore permit that is held while an `async with` block runs; for one use.

    `Lock` and `Semaphore` implement the abstract methods.

    Args:
        client: Where to send requests.
        description: For messages and the session's name: `lock 'jobs/nightly'`.
        options: Options of the lock.

    Attributes:
        session: Id of the session that holds the lock; "" before.
        fencing_token: Registry index at which the lock was acquired; grows from holder to holder.
        lost: True once the lock or its session was lost.
        draining: True while the session's host is drained: the holder should finish soon.
        timing: The times that follow from the options.
    """

    def __init__(self, client: Requester, description: str, options: LockOptions) -> None:
        self._client = client
        self._kv = KVAPI(client)
        self._sessions = SessionAPI(client)
        self._description = description
        self._options = options
        self._group = asyncio.TaskGroup()
        self._guards: list[asyncio.Task[None]] = []
        self._on_renewal: Callable[[], None] = lambda: None
        self.timing = Timing.of(options)
        self.lost = self.draining = False
        self.session = ""
        self.fencing_token = 0

    @abstractmethod
    async def _try_acquire(self) -> bool:
        """Wait until the lock is free, then try to acquire it and set `fencing_token`.

        Returns:
            False if another client was faster; the caller tries again.

        Raises:
            HandedOver: The host is drained.
        """

    @abstractmethod
    async def _watch_holder(self) -> None:
        """Return when this session no longer holds the lock."""

    @abstractmethod
    async def _release(self) -> None:
        """Release the lock before the session ends, which avoids the lock delay."""

    async def __aenter__(self) -> Self:
        """Create a session and wait until it holds the lock.

        Raises:
            Conflict: The lock was not free within `wait_s`, or its key holds other data.
            LockLost: The session ended during the wait.
            RaftregError: The session could not be created.
        """
        options = self._options
        sent_at = self._client.clock.monotonic()
        self.session = await self._sessions.create(
            name=options.session_name or self._description,
            ttl_s=options.ttl_s,
            behavior=options.behavior,
            lock_delay_s=self.timing.lock_delay_s,
            node=options.node,
            checks=options.checks,
        )
        await self._group.__aenter__()
        try:
            self._guard(self._keep_session(sent_at))
            await self._acquire()
            self._guard(self._raise_when_lost())
        except BaseException:
            await self.__aexit__(*sys.exc_info())
            raise
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Release the lock and end the session.

        Raises:
            LockLost: The lock was lost while the body ran.
        """
        for guard in self._guards:
            guard.cancel()
        try:
            await self._group.__aexit__(exc_type, exc, traceback)
        except BaseExceptionGroup as group:
            lost, _ = group.split(LockLost)
            if lost is not None:
                raise LockLost(_first(lost).message) from group
            # The group holds only the body's own exception, which propagates unchanged.
        finally:
            await self._clean_up()

    @asynccontextmanager
    async def until_drained(self, after_s: float = 0.0) -> AsyncIterator[None]:
        """Cancel a block when the host has been drained for `after_s`, if `hand_over` is set.

        The lock stays held, so the block may take its time to stop. It then raises `HandedOver`.
        """
        limit, now = asyncio.timeout(None), asyncio.get_running_loop().time

        def follow() -> None:
            if self._options.hand_over and not limit.expired():
                limit.reschedule((limit.when() or now() + after_s) if self.draining else None)

        try:
            async with limit:
                self._on_renewal = follow
                follow()
                yield
        except TimeoutError:
            if not limit.expired():
                raise
        finally:
            self._on_renewal = lambda: None
        if limit.expired():
            raise HandedOver(f"{self._description} is handed over: {_DRAINED}")

    def _guard(self, guard: Coroutine[None, None, None]) -> None:
        """Run a coroutine that cancels the body when it raises an error."""
        self._guards.append(self._group.create_task(guard))

    def _loss(self, message: str) -> LockLost:
        """Mark the lock as lost; return the error to raise."""
        self.lost = True
        return LockLost(message)

    async def _acquire(self) -> None:
        """Wait until the lock is acquired. Raises `Conflict` after `wait_s`."""
        try:
            async with asyncio.timeout(self._options.wait_s or None):
                round_number = 0
                while not await self._try_acquire_once():
                    pause_s = _LOCK_DELAY_BACKOFF.delay_s(round_number, self._client.rng)
                    await asyncio.sleep(pause_s)
                    round_number += 1
        except TimeoutError:
            text = f"{self._description} was not free within {self._options.wait_s:g} s"
            is_barred = self.draining and self._options.hand_over
            raise Conflict(f"{text}: {_DRAINED}" if is_barred else text) from None

    async def _try_acquire_once(self) -> bool:
        """Try to acquire the lock; False if it is not free, or no server could be reached."""
        try:
            try:
                return await self._try_acquire()
            except HandedOver:
                await self._wait_out_drain()
        except RaftregError as error:
            if not transient(error):  # else `_keep_session` ends the wait if the outage lasts
                raise
        return False

    async def _refuse_if_drained(self) -> None:
        """Raise `HandedOver` if the lock must not be taken now. The last renewal may be too old."""
        if self._options.hand_over and await self._renew() and self.draining:
            raise HandedOver(f"{self._description} is handed over: {_DRAINED}")

    async def _wait_out_drain(self) -> None:
        """Stop contending until the drain has ended. Raises `Conflict` if `wait_s` is 0."""
        if self._options.wait_s == 0:
            raise Conflict(f"{self._description} is not taken: {_DRAINED}")
        await self._release()
        _log.warning("%s waits until the maintenance of its host ends", self._description)
        while self.draining:  # noqa: ASYNC110 - it changes only by renewals
            await asyncio.sleep(_LOCK_DELAY_BACKOFF.first_s)

    async def _renew(self, deadline_s: float | None = None) -> bool:
        """Renew the session and update `draining`; False if the session has ended."""
        found, self.draining = await renewal(self._client, self.session, deadline_s)
        self._on_renewal()
        return found is not None

    async def _keep_session(self, renewed_at: float) -> None:
        """Renew the session at least three times in `timing.trust_s`, until it is lost.

        Args:
            renewed_at: Monotonic time at which the session's creation was sent.

        Raises:
            LockLost: The session has ended, or could not be renewed in time.
        """
        trust_s, now = self.timing.trust_s, self._client.clock.monotonic
        period_s = min(trust_s / 3, _RENEWAL_S_MAX)
        due_at = renewed_at + period_s
        while True:
            await asyncio.sleep(min(due_at, renewed_at + trust_s) - now())
            sent_at = now()
            left_s = renewed_at + trust_s - sent_at
            if left_s <= 0:
                raise self._loss(f"session {self.session} could not be renewed for {trust_s:g} s")
            try:
                exists = await self._renew(left_s)
            except RaftregError:
                due_at = now() + trust_s / 20
                continue
            if not exists:
                raise self._loss(f"session {self.session} has ended")
            renewed_at, due_at = sent_at, sent_at + period_s

    async def _raise_when_lost(self) -> None:
        """Watch the lock while the body runs. Always ends with `LockLost`."""
        try:
            await self._watch_holder()
        except RaftregError as error:
            raise self._loss(f"{self._description} can't be watched: {error.message}") from error
        raise self._loss(f"{self._description} is no longer held by this session")

    async def _clean_up(self) -> None:
        """Release the lock and end the session. After a failure the session's TTL does both."""
        try:
            async with asyncio.timeout(_LOST_TIMEOUT_S if self.lost else _RELEASE_TIMEOUT_S):
                if not self.lost:
                    await self._release()
                await self._sessions.destroy(self.session)
        except RaftregError, TimeoutError:
            return


def _first(group: BaseExceptionGroup[LockLost]) -> LockLost:
    """Return the first error in a group, at any depth."""
    for error in group.exceptions:
        return _first(error) if isinstance(error, BaseExceptionGroup) else error
    raise AssertionError("a group is never empty")


class Lock(BaseLock):
    """A lock on a key, held while an `async with` block runs; for one use.

    Attributes:
        key: The key.
        session: Id of the session that holds the lock; "" before.
        lock_index: The key's LockIndex: how often it was locked since it was created.
        fencing_token: Registry index at which the lock was acquired; grows from holder to holder,
            also when the key was deleted in between (LockIndex starts again then).
    """

    def __init__(self, client: Requester, key: str, options: LockOptions) -> None:
        super().__init__(client, f"lock {key!r}", options)
        self.key = key
        self.lock_index = 0

    async def _try_acquire(self) -> bool:
        """Wait until the key is free, and try to lock it.

        Returns:
            False if another client was faster, or during a lock delay.

        Raises:
            Conflict: The key is locked and `wait_s` is 0, or it holds other data.
        """
        options = self._options
        if not await self._wait_until_free():
            await self._refuse_if_drained()
        acquired = await self._kv.acquire(
            self.key, options.value, self.session, flags=options.flags
        )
        if acquired:
            entry = await self._kv.get(self.key)
            if entry is not None and entry.session == self.session:
                self.lock_index, self.fencing_token = entry.lock_index, entry.modify_index
                return True
        if options.wait_s == 0:
            raise Conflict(f"{self._description} is not free")
        return False  # in its lock delay, or another client was faster

    async def _wait_until_free(self) -> bool:
        """Wait until no other session holds the key. Raises `Conflict` as `_try_acquire` does.

        Returns:
            True if this session holds it, by an attempt whose response was lost.
        """
        async with aclosing(self._kv.watch(self.key)) as changes:
            async for change in changes:
                entry = change.value
                if entry is None or entry.session == self.session:
                    return entry is not None
                if entry.flags != self._options.flags:
                    raise Conflict(f"key {self.key!r} exists and is not a lock of this kind")
                if entry.session is None:
                    break
                if self._options.wait_s == 0:
                    raise Conflict(f"{self._description} is held by session {entry.session}")
        return False

    async def _watch_holder(self) -> None:
        """Return when the key is deleted, or held by another session or none."""
        watch = self._kv.watch(self.key, patience_s=self._options.monitor_patience_s)
        async with aclosing(watch) as changes:
            async for change in changes:
                if change.value is None or change.value.session != self.session:
                    return

    async def _release(self) -> None:
        """Unlock the key, if it was acquired."""
        if self.fencing_token:
            options = self._options
            await self._kv.release(self.key, options.value, self.session, flags=options.flags)
