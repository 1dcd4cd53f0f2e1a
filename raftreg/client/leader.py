"""The parts of a leader's loop, which both clients have as `RegistryClient.lead`."""

import itertools
import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager

from raftreg.client.failures import transient
from raftreg.client.kv import KVAPI
from raftreg.client.lock import Lock, LockOptions
from raftreg.client.requester import Requester
from raftreg.errors import Conflict, InvalidRequest, LockLost, RaftregError

_log = logging.getLogger(__name__)


@asynccontextmanager
async def elected(
    client: Requester, key: str, options: LockOptions | None, terms: int
) -> AsyncIterator[Lock]:
    """Hold a lock in a block; try to acquire it through all failures that may end.

    `terms` counts the earlier blocks of the loop. Only the first fails if it may not read the key.
    """
    if not terms:
        with surviving(key):
            await KVAPI(client).get(key)
    logged = ""
    async with AsyncExitStack() as held:
        for round_number in itertools.count(terms):
            await client.pause(round_number)
            try:
                lock = await held.enter_async_context(Lock(client, key, options or LockOptions()))
                break
            except Conflict, InvalidRequest:
                raise
            except RaftregError as error:
                if error.message != logged:
                    _log.warning("can't campaign for %r now: %s", key, error.explained)
                logged = error.message
        yield lock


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
