"""Cache of the last good responses of a service, for use while it fails.

It is bounded, with method and target as the key. It follows RFC 9111 section 3 for caches that are
shared by all callers: a response for a single caller, or one that forbids storing, is never kept.
The purpose is that of `stale-if-error` (RFC 5861 section 4), with the age limit set here.
"""

from collections import OrderedDict
from collections.abc import Iterable, Mapping

import msgspec

from raftreg.core.config.entries.mesh_settings import LastGoodSettings
from raftreg.mesh.types import Call

_GOOD = frozenset({200, 203, 204})
_METHODS = frozenset({"GET", "HEAD"})
#: Calls with these headers concern one caller or a part of a response. They are neither stored nor
#: served from here, unless the header is in `vary_by`.
_PERSONAL = ("authorization", "cookie", "range")
#: Headers of one connection (RFC 9110 section 7.6.1), or set anew with the response.
_NOT_KEPT = frozenset(
    {
        "age",
        "connection",
        "content-length",
        "keep-alive",
        "proxy-authenticate",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    }
)
#: Memory of an entry, and of each of its header lines, besides their texts.
_ENTRY_BYTES, _LINE_BYTES = 512, 150


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """A complete response.

    Attributes:
        status: HTTP status.
        headers: Header lines in order, with names in lower case. The length is not among them, as
            it follows from the body.
        body: The body, without transfer coding.
    """

    status: int = 200
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""


class _Entry:
    __slots__ = ("age_s", "answer", "since_s", "size_bytes")

    def __init__(self, answer: Answer, age_s: float, size_bytes: int, since_s: float) -> None:
        self.answer = answer
        self.age_s = age_s
        self.size_bytes = size_bytes
        self.since_s = since_s


class LastGood:
    """Cache of one upstream.

    Args:
        settings: Limits.

    Attributes:
        size_bytes: Size of all entries.
    """

    __slots__ = ("_kept", "settings", "size_bytes")

    def __init__(self, settings: LastGoodSettings) -> None:
        self.settings = settings
        self.size_bytes = 0
        #: Least recently used first.
        self._kept: OrderedDict[tuple[str, ...], _Entry] = OrderedDict()

    def __len__(self) -> int:
        return len(self._kept)

    def wants(self, call: Call, status: int, headers: Mapping[str, str]) -> bool:
        """Decide whether to keep a response, before its body is held in memory.

        Args:
            call: The call.
            status: HTTP status of the response.
            headers: Response headers by name in lower case; several lines of one name are joined by
                ", ".
        """
        return (
            status in _GOOD
            and self._is_shared(call)
            and "set-cookie" not in headers
            and not _forbids_caching(headers.get("cache-control", ""))
            and "no-store" not in call.headers.get("cache-control", "").lower()
            and self._varies_by_key(headers.get("vary", ""))
            and _length(headers) <= self.settings.body_bytes_max
        )

    def keep(self, call: Call, target: str, answer: Answer, now_s: float) -> None:
        """Store a complete response that `wants` accepted, in place of an older one.

        Least recently used entries are dropped above the limits. A response that is too large
        itself only removes the older one.

        Args:
            call: The call.
            target: Path and query as they were sent. Another query is another entry.
            answer: The response.
            now_s: Monotonic time in seconds.
        """
        key = self._key(call, target)
        headers = tuple(line for line in answer.headers if line[0] not in _NOT_KEPT)
        size_bytes = _ENTRY_BYTES + len(answer.body) + _text_bytes(key)
        size_bytes += sum(map(_text_bytes, headers)) + _LINE_BYTES * len(headers)
        self._drop(key)
        if (
            len(answer.body) > self.settings.body_bytes_max
            or size_bytes > self.settings.total_bytes_max
        ):
            return
        kept = Answer(status=answer.status, headers=headers, body=answer.body)
        self._kept[key] = _Entry(kept, _age_s(answer.headers), size_bytes, now_s)
        self.size_bytes += size_bytes
        while self._is_over_limit():
            self._drop(next(iter(self._kept)))

    def get(self, call: Call, target: str, now_s: float) -> Answer | None:
        """Return the last good response to a call with its `age`; None if it is missing or too
        old.
        """
        if not self._kept or not self._is_shared(call):
            return None
        key = self._key(call, target)
        kept = self._kept.get(key)
        if kept is None:
            return None
        age_s = now_s - kept.since_s
        if age_s > self.settings.age_s_max:
            self._drop(key)
            return None
        self._kept.move_to_end(key)
        age = ("age", str(max(0, int(kept.age_s + age_s))))
        answer = kept.answer
        return Answer(status=answer.status, headers=(*answer.headers, age), body=answer.body)

    def _is_shared(self, call: Call) -> bool:
        """Return whether calls like this have the same response for all callers."""
        return call.method in _METHODS and not any(
            name in call.headers and name not in self.settings.vary_by for name in _PERSONAL
        )

    def _varies_by_key(self, vary: str) -> bool:
        """Return whether the key contains all headers that a response varies by.

        It never does for `*`.
        """
        names = (name.strip().lower() for name in vary.split(","))
        return all(not name or name in self.settings.vary_by for name in names)

    def _key(self, call: Call, target: str) -> tuple[str, ...]:
        values = (call.headers.get(name, "") for name in self.settings.vary_by)
        return (call.method, target, *values)

    def _is_over_limit(self) -> bool:
        settings = self.settings
        return self.size_bytes > settings.total_bytes_max or len(self._kept) > settings.entries_max

    def _drop(self, key: tuple[str, ...]) -> None:
        kept = self._kept.pop(key, None)
        if kept is not None:
            self.size_bytes -= kept.size_bytes


def _forbids_caching(cache_control: str) -> bool:
    """Return whether a response must not be reused for others (RFC 9111 section 5.2.2)."""
    directives = (part.partition("=")[0].strip().lower() for part in cache_control.split(","))
    return any(
        name in {"no-store", "private", "no-cache", "must-revalidate", "proxy-revalidate"}
        for name in directives
    )


def _length(headers: Mapping[str, str]) -> int:
    """Return the announced length of a body; 0 if it is missing or invalid."""
    text = headers.get("content-length", "")
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 20 else 0


def _age_s(headers: Iterable[tuple[str, str]]) -> float:
    """Return the age of a response when it arrived, in seconds."""
    for name, value in headers:
        if name == "age" and value.isascii() and value.isdecimal() and len(value) < 10:
            return float(value)
    return 0.0


def _text_bytes(texts: Iterable[str]) -> int:
    return sum(len(text.encode("utf-8", "surrogateescape")) for text in texts)
