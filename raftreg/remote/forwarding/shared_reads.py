"""Request and response of a read that many clients of an agent share. Pure."""

from typing import Final, NamedTuple

from raftreg.client.options import encode_params
from raftreg.http.fastpath.responses import PreparedResponse
from raftreg.http.params import Query
from raftreg.http.reads.discovery import INDEX_LINE
from raftreg.http.reply import Reply
from raftreg.remote.forwarding.responses import ServerResponse

#: Parameters that say how long to wait, not what to read.
_WAITING: Final = frozenset({"index", "wait"})


class SharedRead(NamedTuple):
    """A read without `index` and `wait`.

    Attributes:
        path: The path with its escapes, in ASCII.
        params: Names and values of the other parameters, sorted by name.
        target: Both, as in a request line.
        is_stale: Any server may answer, with data of any age.
    """

    path: str
    params: tuple[tuple[str, tuple[str, ...]], ...]
    target: str
    is_stale: bool

    @classmethod
    def of(cls, path: str, query: Query, *, is_stale: bool = False) -> SharedRead:
        """Return the read of a request."""
        params = {name: tuple(query.all(name)) for name in sorted(query) if name not in _WAITING}
        target = f"{path}?{encode_params(params)}" if params else path
        return cls(path, tuple(params.items()), target, is_stale)


class SharedResponse:
    """A response that is compressed and encoded once for all its clients.

    Attributes:
        index: Its index, but at least `index_min`; 0 if it has none.
        date_line: The server's `Date`; b"" if it has sent none.
    """

    __slots__ = ("_packed", "_plain", "_prepared", "date_line", "index")

    def __init__(self, response: ServerResponse, index_min: int = 0) -> None:
        self._plain, index = response.without_index()
        self.index = index and max(index, index_min)
        self.date_line = response.date and b"Date: %b\r\n" % response.date
        self._packed: ServerResponse | None = None
        self._prepared: dict[bool, PreparedResponse] = {}

    def prepared(self, *, gzip: bool) -> PreparedResponse:
        """Return it for the fast path, without the index."""
        if (found := self._prepared.get(gzip)) is None:
            found = self._prepared[gzip] = self._sent(gzip=gzip).prepared(gzip=False)
        return found

    def reply(self, *, gzip: bool) -> Reply:
        """Return it for aiohttp."""
        sent = self._sent(gzip=gzip)
        head = sent.head + INDEX_LINE % self.index if self.index else sent.head
        return Reply(sent.body, sent.status, sent.kind, head, sent.date.decode("ascii"))

    def _sent(self, *, gzip: bool) -> ServerResponse:
        if not gzip:
            return self._plain
        self._packed = self._packed or self._plain.packed()
        return self._packed
