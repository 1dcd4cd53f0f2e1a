"""Bodies of responses that many clients share: made once, in slices, and cached."""

import asyncio
from collections.abc import Callable, Hashable, Iterator, Sized
from dataclasses import dataclass
from functools import partial
from io import BytesIO
from itertools import chain
from typing import Any, Final

from raftreg.caches import BY_CATALOG, KIB, MIB, Cache
from raftreg.errors import TooLarge
from raftreg.http.access.denials import Missing
from raftreg.http.reply import GZIP_BYTES_MIN, GZIP_HEAD, packed
from raftreg.runtime.slices import Busy, start
from raftreg.runtime.steps import Steps

RENDERED_BYTES_MAX: Final = BY_CATALOG.limit(768 * KIB, 64 * MIB)
#: Memory of a response with its query and version, besides their bytes.
_RESPONSE_BYTES: Final = 600
#: Size of one body, and half of that of all bodies that are being made.
BODY_BYTES_MAX: Final = 128 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class Body:
    """A rendered body. `len` is its size in bytes.

    Attributes:
        head: The header line of its compression; b"" for none.
        hidden: See `Authorization.hidden`.
    """

    data: bytes
    head: bytes
    hidden: tuple[Missing, ...]

    def __len__(self) -> int:
        return len(self.data)


class RenderedCache:
    """Cache of rendered responses. Each query has one entry, for its latest version.

    A version contains the index of the query's result. That is enough, since the index rises
    whenever the result changes, which a property test of the core checks.

    Args:
        bytes_max: See `Cache`. An entry of more than half of it is not cached.

    Attributes:
        clearings: Number of calls of `clear`. An index identifies a state only between two of them.
    """

    def __init__(self, bytes_max: int | Callable[[], int] = RENDERED_BYTES_MAX) -> None:
        #: Version and response.
        self._entries: Cache[Hashable, tuple[Hashable, Any]] = Cache("responses", bytes_max)
        self._unfinished: dict[Hashable, asyncio.Future[Body]] = {}
        self._unfinished_bytes = 0
        self.clearings = 0

    def body(
        self,
        query: Hashable,
        version: Hashable,
        render: Callable[[], Iterator[bytes]],
        *,
        gzip: bool,
        hidden: Callable[[], tuple[Missing, ...]] = tuple,
    ) -> Body | asyncio.Future[Body]:
        """Return the body for a query, or a future that all its callers share: use `then` for it.

        Args:
            query: Identifies the query and the form of the response.
            version: The index of the result, with all else that the response depends on.
            render: Picks the rows at once, and returns the pieces of the body. It is only called
                if the cache lacks this version.
            gzip: Compress the body, unless it is small.
            hidden: Returns `Body.hidden` after the last piece.

        Raises:
            TooLarge: The body is over `BODY_BYTES_MAX`.
            Busy: Too many others are being made.
        """
        key = (query, gzip)
        found: Body | asyncio.Future[Body] | None = self.find(key, version)
        if found is None:
            found = self._unfinished.get((key, version))
        if found is None:
            found = start(self._make(render(), hidden, gzip=gzip))
            if isinstance(found, Body):
                self.keep(key, version, found)
            else:
                self._unfinished[key, version] = found
                found.add_done_callback(partial(self._finished, key, version, self.clearings))
        return found

    def _make(
        self, pieces: Iterator[bytes], hidden: Callable[[], tuple[Missing, ...]], *, gzip: bool
    ) -> Steps[Body]:
        """Join the pieces of a body; see `body`."""
        first = b""
        for piece in pieces if gzip else ():
            first += piece
            if len(first) >= GZIP_BYTES_MIN:
                break
            yield
        head = GZIP_HEAD if len(first) >= GZIP_BYTES_MIN else b""
        whole = chain((first,), pieces)
        data = BytesIO()
        try:
            for piece in packed(whole) if head else whole:
                self._unfinished_bytes += data.write(piece)
                if self._unfinished_bytes > BODY_BYTES_MAX:
                    self._check_size(data.tell())
                yield
        finally:
            self._unfinished_bytes -= data.tell()
        return Body(data.getvalue(), head, hidden())

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > BODY_BYTES_MAX:
            raise TooLarge(f"the response has more than {BODY_BYTES_MAX} bytes: ask for fewer rows")
        if self._unfinished_bytes > 2 * BODY_BYTES_MAX:
            raise Busy("too many long responses are being made; retry later")

    def _finished(
        self, key: Hashable, version: Hashable, clearings: int, body: asyncio.Future[Body]
    ) -> None:
        """Cache a body that needed several slices, unless the state was replaced meanwhile."""
        is_made = body.exception() is None
        if clearings == self.clearings:
            del self._unfinished[key, version]
            if is_made:
                self.keep(key, version, body.result())

    def find(self, query: Hashable, version: Hashable) -> Any:
        """Return the cached response to a query; None if the cache lacks this version."""
        entry = self._entries.recent.get(query) or self._entries.get(query)
        return None if entry is None or entry[0] != version else entry[1]

    def keep(self, query: Hashable, version: Hashable, response: Sized) -> None:
        """Cache a response in place of the query's other version, unless it is too large."""
        size_bytes = _RESPONSE_BYTES + len(response) + len(str(query))
        if size_bytes <= self._entries.bytes_max // 2:
            self._entries.put(query, (version, response), size_bytes)
        else:
            self._entries.pop(query)

    def clear(self) -> None:
        """Remove all entries. Call this when the state was replaced."""
        self.clearings += 1
        self._entries.clear()
        self._unfinished.clear()
