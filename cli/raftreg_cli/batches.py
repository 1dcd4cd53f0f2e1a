"""Splits rows into requests that keep the limits of a registry, in number and in bytes."""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

#: JSON of the rows in one request. Consul takes 512 KiB for a transaction, raftreg 1 MiB.
BATCH_BYTES_MAX: Final = 256 * 1024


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
