"""A distributed semaphore as an async context manager: at most N clients hold a permit at a time.

The layout is that of Consul's semaphores (`api/semaphore.go`, "Semaphore" guide, `consul lock -n`):
each contender locks a key of its own, PREFIX/SESSION. The key PREFIX/.lock holds the limit and the
sessions of the holders, and is only changed by check-and-set. A holder that no longer locks its own
key is dead. The servers refuse its permit to others during its lock delay
(`raftreg.core.sessions.permits`).
"""

from collections.abc import Sequence, Set
from contextlib import aclosing
from typing import Annotated

import msgspec

from raftreg import model
from raftreg.client.kv import KVAPI
from raftreg.client.lock import BaseLock, LockOptions
from raftreg.client.requester import Requester
from raftreg.decoding import JsonDecoder
from raftreg.errors import Conflict, InvalidRequest
from raftreg.model import KVEntry, SessionBehavior

SEMAPHORE_FLAGS = model.SEMAPHORE_FLAGS
HOLDERS_MAX = 10_000
#: Attempts to release a permit while other clients change the same key.
_RELEASE_ATTEMPTS_MAX = 20


class Permits(msgspec.Struct, frozen=True):
    """The permits of a semaphore.

    Attributes:
        limit: Number of permits.
        holders: Sessions that hold one.
    """

    limit: int
    holders: frozenset[str] = frozenset()

    def held_by(self, contenders: Set[str]) -> Permits:
        """Return the permits without the holders that are not contenders any more."""
        return Permits(self.limit, self.holders & contenders)

    def acquired_by(self, session: str) -> Permits | None:
        """Return the permits with this session as a holder; None when all are taken."""
        if session in self.holders:
            return self
        if len(self.holders) >= self.limit:
            return None
        return Permits(self.limit, self.holders | {session})

    def released_by(self, session: str) -> Permits:
        """Return the permits without this holder."""
        return Permits(self.limit, self.holders - {session})

    def encode(self) -> bytes:
        """Return the value of the key PREFIX/.lock; equal permits give equal bytes."""
        holders = dict.fromkeys(sorted(self.holders), True)
        return msgspec.json.encode(_PermitsJson(self.limit, holders))

    @classmethod
    def decode(cls, value: bytes) -> Permits:
        """Read the value of the key PREFIX/.lock.

        Raises:
            Conflict: The value is not that of a semaphore.
        """
        try:
            found = _decoder.decode(value)
        except msgspec.DecodeError as error:
            raise Conflict(f"the key holds no semaphore: {error}") from error
        holders = frozenset(session for session, held in (found.holders or {}).items() if held)
        return cls(found.limit, holders)


class _PermitsJson(msgspec.Struct, frozen=True, rename="pascal"):
    limit: Annotated[int, msgspec.Meta(ge=1)]
    holders: Annotated[dict[str, bool], msgspec.Meta(max_length=HOLDERS_MAX)] | None = None


_decoder = JsonDecoder[_PermitsJson](_PermitsJson)


class Semaphore(BaseLock):
    """A permit of a semaphore, held while an `async with` block runs; for one use.

    Args:
        client: Where to send requests.
        prefix: Prefix of the semaphore's keys.
        limit: Number of permits; must be the same for all contenders.
        options: Options as for a lock; `flags` and `behavior` are ignored.

    Attributes:
        prefix: The prefix, without a slash at the end.
        session: Id of the session that holds the permit; "" before.
        fencing_token: Registry index at which the permit was acquired; grows from holder to holder.

    Raises:
        InvalidRequest: The limit is not between 1 and 10,000.
    """

    def __init__(self, client: Requester, prefix: str, limit: int, options: LockOptions) -> None:
        if not 1 <= limit <= HOLDERS_MAX:
            raise InvalidRequest(f"a semaphore's limit is 1 to {HOLDERS_MAX}, not {limit}")
        self.prefix = prefix.strip("/")
        fixed = msgspec.structs.replace(
            options, flags=SEMAPHORE_FLAGS, behavior=SessionBehavior.DELETE
        )
        super().__init__(client, f"semaphore {self.prefix!r}", fixed)
        self._limit = limit
        self._contending = False

    @property
    def key(self) -> str:
        """Key with the sessions of the holders."""
        return f"{self.prefix}/.lock"

    @property
    def _own_key(self) -> str:
        return f"{self.prefix}/{self.session}"

    async def _try_acquire(self) -> bool:
        """Enter the contenders, and wait until a permit is free; True once this session holds it.

        Raises:
            Conflict: No permit is free and `wait_s` is 0, or a key holds other data.
        """
        options = self._options
        await self._refuse_if_drained()
        if not self._contending:
            self._contending = await self._kv.acquire(
                self._own_key, options.value, self.session, flags=SEMAPHORE_FLAGS
            )
        if not self._contending:  # after a recovery, a lock delay holds for all keys
            if options.wait_s == 0:
                raise Conflict(f"{self._description} is not free")
            return False
        watch = self._kv.watch_tree(f"{self.prefix}/")
        async with self.until_drained(), aclosing(watch) as changes:
            async for change in changes:
                if await self._take(*self._read(change.value)):
                    return True
                if options.wait_s == 0:
                    raise Conflict(f"{self._description} has no free permit")
        return False

    async def _take(self, permits: Permits, index: int) -> bool:
        """Try to become a holder, and set `fencing_token` on success.

        Returns:
            False if all permits are taken or in a lock delay, or another client was faster.
        """
        wanted = permits.acquired_by(self.session)
        if wanted is None:
            return False
        await self._refuse_if_drained()
        if (wanted != permits or not index) and not await self._kv.cas(
            self.key, wanted.encode(), index, flags=SEMAPHORE_FLAGS
        ):
            return False
        # A session that ended before the check-and-set has no lock delay to protect its permit.
        permits, index = self._read(await self._kv.list(f"{self.prefix}/"))
        if self.session not in permits.holders:
            return False
        self.fencing_token = index
        return True

    def _read(self, entries: Sequence[KVEntry]) -> tuple[Permits, int]:
        """Return the permits of living holders and the key's ModifyIndex (0: no such key).

        Raises:
            Conflict: The key holds other data, or a semaphore with another limit.
        """
        contenders = {entry.session for entry in entries if entry.session}
        for entry in entries:
            if entry.key == self.key:
                return self._permits(entry).held_by(contenders), entry.modify_index
        return Permits(self._limit), 0

    def _permits(self, entry: KVEntry) -> Permits:
        """Decode the permits. Raises `Conflict` for other data, and for another limit."""
        if entry.flags != SEMAPHORE_FLAGS:
            raise Conflict(f"key {entry.key!r} exists and is not a semaphore")
        found = Permits.decode(entry.value)
        if found.limit != self._limit:
            raise Conflict(f"{self._description} has a limit of {found.limit}, not {self._limit}")
        return found

    async def _watch_holder(self) -> None:
        """Return when this session is no longer among the holders."""
        watch = self._kv.watch_tree(f"{self.prefix}/", patience_s=self._options.monitor_patience_s)
        async with aclosing(watch) as changes:
            async for change in changes:
                permits, _ = self._read(change.value)
                if self.session not in permits.holders:
                    return

    async def _release(self) -> None:
        """Leave the holders and the contenders.

        If other clients change the holders too often, the permit is free once the own key is
        deleted.
        """
        self._contending = False
        for _ in range(_RELEASE_ATTEMPTS_MAX):
            entry = await self._kv.get(self.key)
            if entry is None or entry.flags != SEMAPHORE_FLAGS:
                break
            permits = Permits.decode(entry.value)
            left = permits.released_by(self.session)
            if left == permits or await self._kv.cas(
                self.key, left.encode(), entry.modify_index, flags=SEMAPHORE_FLAGS
            ):
                break
        await self._kv.delete(self._own_key)


async def remove_unused(client: Requester, prefix: str) -> bool:
    """Delete the key of a semaphore without holders and contenders; return whether it did."""
    kv = KVAPI(client)
    prefix = prefix.strip("/")
    key = f"{prefix}/.lock"
    entries = await kv.list(f"{prefix}/")
    if any(entry.session for entry in entries):
        return False
    for entry in entries:
        if entry.key == key and entry.flags == SEMAPHORE_FLAGS:
            return await kv.delete(key, cas=entry.modify_index)
    return False
