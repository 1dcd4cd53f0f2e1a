"""The parts of a leader's loop, which both clients have as `RegistryClient.lead`."""

import itertools
import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager

from msgspec.structs import replace

from raftreg.client.failures import transient
from raftreg.client.kv import KVAPI
from raftreg.client.lock import Lock, LockOptions
from raftreg.client.requester import Requester
from raftreg.client.work_reports import note_error, reporting
from raftreg.errors import Conflict, InvalidRequest, LockLost, RaftregError

_log = logging.getLogger(__name__)


class Campaign:
    """The terms of one client as the holder of a lock, each after the last one's work."""

    def __init__(self, client: Requester, key: str, options: LockOptions | None) -> None:
        self._client = client
        self._key = key
        options = options or LockOptions()
        self.hands_over = options.hand_over is not False
        self._options = replace(options, hand_over=self.hands_over)
        self._terms = 0
        self._last: Lock | None = None

    @asynccontextmanager
    async def elected(self) -> AsyncIterator[Lock]:
        """Hold the lock in a block; try to acquire it through all failures that may end.

        Only the first term fails if the client may not read the key.
        """
        terms, self._terms, logged = self._terms, self._terms + 1, ""
        if not terms:
            with surviving(self._key):
                await KVAPI(self._client).get(self._key)
        async with AsyncExitStack() as held:
            async with reporting(self._client, f"RegistryClient.lead({self._key!r})"):
                for round_number in itertools.count(terms):
                    await self._client.pause(round_number)
                    try:
                        await self._release_last()
                        lock = Lock(self._client, self._key, self._options)
                        self._last = await held.enter_async_context(lock)
                        break
                    except Conflict, InvalidRequest:
                        raise
                    except RaftregError as error:
                        if error.message != logged:
                            _log.warning(
                                "can't campaign for %r now: %s", self._key, error.explained
                            )
                        logged = error.message
                        note_error("The campaign", error)
            yield lock

    async def _release_last(self) -> None:
        """Release a lock that an outage has left held, which saves its TTL and its lock delay."""
        try:
            if self._last:
                await self._last._release()  # noqa: SLF001  # only `lead` knows the work has ended
        except RaftregError as error:
            if transient(error):
                raise
        self._last = None


@contextmanager
def surviving(key: str) -> Iterator[None]:
    """Log and suppress the loss of a lock, and the errors of an outage."""
    try:
        yield
    except RaftregError as error:
        if isinstance(error.__context__, KeyboardInterrupt | SystemExit):
            raise error.__context__ from None  # it came after the loss of a blocking lock
        if not (isinstance(error, LockLost) or transient(error)):
            raise
        _log.warning("not the leader of %r, campaigning again: %s", key, error.explained)
