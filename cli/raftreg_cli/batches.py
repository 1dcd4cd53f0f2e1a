"""Splits rows into requests that keep the limits of a registry, in number and in bytes.

`write_keys` also sends them.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Final

import msgspec

from raftreg.errors import RaftregError, TooLarge
from raftreg.runtime.futures import outcome_of

#: JSON of the rows in one request. Consul takes 512 KiB for a transaction, raftreg 1 MiB.
BATCH_BYTES_MAX: Final = 256 * 1024
#: Keys in one transaction of raftreg. Consul takes fewer, also for its keys during a migration.
BATCH_KEYS_MAX: Final = 128
#: Concurrent transactions share a sync of the log. More of them would delay other clients.
CONCURRENT: Final = 4


def json_bytes(row: object) -> int:
    """Return the size of a row in a request, with names, escapes and base64."""
    return len(msgspec.json.encode(row))


def batches[T](rows: Iterable[T], rows_max: int) -> Iterator[tuple[T, ...]]:
    """Split rows in their order. A row over `BATCH_BYTES_MAX` gets a batch of its own."""
    batch: list[T] = []
    total = 0
    for row in rows:
        size = json_bytes(row)
        if batch and (len(batch) == rows_max or total + size > BATCH_BYTES_MAX):
            yield tuple(batch)
            batch, total = [], 0
        batch.append(row)
        total += size
    if batch:
        yield tuple(batch)


def halves[T](batch: Sequence[T]) -> tuple[Sequence[T], Sequence[T]]:
    """Split a batch that was refused as too large."""
    return batch[: len(batch) // 2], batch[len(batch) // 2 :]


async def write_keys[T](rows: Iterable[T], write: Callable[[Sequence[T]], Awaitable[None]]) -> None:
    """Call `write` for batches of rows, one for each key, with `CONCURRENT` batches in flight.

    The last batch waits for all others, since its last key may announce them. A batch that is
    refused as too large is repeated in halves. After another error, or Ctrl-C, no batch begins, but
    those in flight end: the caller must learn what they have written.

    Raises:
        RaftregError: The first error of `write`; an unknown outcome comes before a refusal.
    """
    waiting = deque[Sequence[T]](batches(rows, BATCH_KEYS_MAX))
    errors: list[RaftregError] = []

    async def work(left: int) -> None:
        while len(waiting) > left and not errors:
            batch = waiting.popleft()
            try:
                await write(batch)
            except RaftregError as error:
                if isinstance(error, TooLarge) and len(batch) > 1:
                    waiting.extendleft(reversed(halves(batch)))
                else:
                    errors.append(error)

    for count, left in (CONCURRENT, 1), (1, 0):
        workers = asyncio.gather(*(work(left) for _ in range(count)))
        try:
            await outcome_of(workers)
        except asyncio.CancelledError:
            errors.append(RaftregError("interrupted"))
            await workers
            raise
    if errors:
        raise min(errors, key=attrgetter("definite"))
