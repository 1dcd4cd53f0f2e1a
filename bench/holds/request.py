"""Description of an input: a request, the statuses that it expects, and the requests around it."""

import enum
import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from uuid import NAMESPACE_OID, uuid5

import msgspec

from raftreg.config.http import HttpLimits
from raftreg.schema.json import VALUES_MAX

BODY_BYTES_MAX = HttpLimits().body_bytes_max
INDEX = "X-Consul-Index"
_SHOWN_CHARS_MAX = 70

#: Values from earlier responses, by the names in `Request.keep`; `server` is a server's address.
Kept = Mapping[str, Any]


@functools.cache
def uuid_of(name: str) -> str:
    """Return a UUID that is the same in each run."""
    return str(uuid5(NAMESPACE_OID, name))


class Token(enum.Enum):
    """Callers. A value is the caller's name in the table of results."""

    MANAGEMENT = ""
    #: Reads all but one name of each kind: every row is checked, and nearly every row is sent.
    WIDE = "wide token"
    #: Writes the service `web`, the node `edge` and the keys below `web/`, and reads nothing else.
    NARROW = "narrow token"
    NONE = "no token"

    @property
    def secret(self) -> str:
        """Its secret; "" for `NONE`."""
        return "" if self is Token.NONE else uuid_of(self.name)


class Request(msgspec.Struct, frozen=True):
    """A request to the leader or to the agent.

    Attributes:
        line: Method and target, with `{name}` for a kept value; or "DNS", type and name.
        body: Bytes, a value for JSON, or a function that makes either from the kept values.
        about: What distinguishes it from other requests with this line.
        expect: Statuses that show that the request did its work; response codes for DNS.
        token: The caller.
        headers: Further headers.
        agent: Send it to the agent.
        until: For a stream: read the response only up to these bytes.
        keep: Name under which a field of the response is kept, and that field; "" is the body,
            and `INDEX` that header.
        before, after: Requests that prepare and clean up. They are not measured, and streams
            among them stay open until the input has been measured.
    """

    line: str
    body: Any = None
    about: str = ""
    expect: tuple[int, ...] = (200,)
    token: Token = Token.MANAGEMENT
    headers: Mapping[str, str] = {}
    agent: bool = False
    until: bytes | None = None
    keep: tuple[str, str] | None = None
    before: Sequence[Request] = ()
    after: Sequence[Request] = ()

    @property
    def route(self) -> str:
        """Method and path, without the query."""
        return self._shown(self.line.partition("?")[0])

    @property
    def name(self) -> str:
        """Name for the table of results."""
        line = self.line.partition("filter=")[0].rstrip("?&")
        return ", ".join(filter(None, (self._shown(line), self.about, self.token.value)))

    def _shown(self, line: str) -> str:
        short = line if len(line) <= _SHOWN_CHARS_MAX else line[:_SHOWN_CHARS_MAX] + "…"
        return f"agent: {short}" if self.agent else short

    def but(self, **changes: Any) -> Request:
        """Return a copy with other attributes."""
        return msgspec.structs.replace(self, **changes)

    def asking(self, query: str, **changes: Any) -> Request:
        """Return a copy with a further parameter, and with other attributes."""
        return self.but(line=f"{self.line}{'&' if '?' in self.line else '?'}{query}", **changes)

    def encoded(self, kept: Kept) -> bytes | None:
        """Return the body as it is sent; None for a request without one."""
        body = self.body(kept) if callable(self.body) else self.body
        return body if body is None or isinstance(body, bytes) else msgspec.json.encode(body)


def filling(item: Callable[[int], Any], size_bytes: int = BODY_BYTES_MAX) -> list[Any]:
    """Return as many numbered items as fit into a body, with a little room for the rest of it."""
    items: list[Any] = []
    left = size_bytes - 1024
    while (left := left - len(msgspec.json.encode(each := item(len(items)))) - 1) > 0:
        items.append(each)
    return items


def most_values(item: Callable[[int], Any], values_each: int = 1) -> list[Any]:
    """Like `filling`, but within the limit on the JSON values of a body."""
    return filling(item)[: (VALUES_MAX - 64) // values_each]
