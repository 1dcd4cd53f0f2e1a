"""Parser for query strings and the options of reads. Pure."""

import enum
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import parse_qsl

import msgspec

from raftreg.caches import BY_CLIENTS, KIB, MIB, Cache, Memo
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest

WAIT_DEFAULT_S = 300.0
WAIT_MAX_S = 600.0
_SHOWN_CHARS_MAX = 64


class Consistency(enum.Enum):
    """Consistency mode of a read."""

    DEFAULT = "default"
    CONSISTENT = "consistent"
    STALE = "stale"

    #: Members are unique. The hash of `Enum` is a Python function, which each read would call.
    __hash__ = object.__hash__


class ReadOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of a read.

    Attributes:
        index: Respond when the result has a newer index than this. 0 responds at once.
        wait_s: Longest time to block, in seconds, without jitter.
        cached: The response may come from an agent's view.
        max_age_s: Greatest age of that view; None for any.
        dc: Datacenter; "" means this one.
        peer: Cluster that the rows must be imported from; "" means this one. There are no others.
        tags: Tags that an instance must have, all of them.
        passing: Select only entries whose checks are all passing.
        node_meta: Key-value pairs that the metadata of a node must contain.
        near, filter: As sent; "" when absent.
        pretty: Indent the JSON.
        sidecars: The checks of sidecars count for their instances.
    """

    index: int = 0
    wait_s: float = WAIT_DEFAULT_S
    consistency: Consistency = Consistency.DEFAULT
    cached: bool = False
    max_age_s: float | None = None
    dc: str = ""
    peer: str = ""
    tags: tuple[str, ...] = ()
    passing: bool = False
    node_meta: tuple[tuple[str, str], ...] = ()
    near: str = ""
    filter: str = ""
    pretty: bool = False
    sidecars: bool = False


DEFAULT_READ = ReadOptions()


class Query(Mapping[str, str]):
    """A parsed query string, as a mapping from names to their first values.

    Args:
        pairs: Decoded names and values.

    Attributes:
        options: Cached result of `read_options`.
    """

    __slots__ = ("_first", "_pairs", "options")

    def __init__(self, pairs: Iterable[tuple[str, str]]) -> None:
        self._pairs = tuple(pairs)
        self._first: dict[str, str] = {}
        self.options: ReadOptions | None = None
        for name, value in self._pairs:
            self._first.setdefault(name, value)

    def __getitem__(self, name: str) -> str:
        return self._first[name]

    def __iter__(self) -> Any:
        return iter(self._first)

    def __contains__(self, name: object) -> bool:
        return name in self._first

    def __len__(self) -> int:
        return len(self._first)

    def is_plain(self, names: frozenset[str]) -> bool:
        """Return whether there are only these names, and none but `tag` is there twice."""
        return names.issuperset(self._first) and (
            len(self._first) == len(self._pairs)
            or len(self._first.keys() - {"tag"}) + len(self.all("tag")) == len(self._pairs)
        )

    def all(self, name: str) -> tuple[str, ...]:
        """Return all values of a name."""
        return tuple(value for key, value in self._pairs if key == name)


NO_QUERY = Query(())
QUERY_FIELDS_MAX = 256
QUERY_KEPT_CHARS = 32


def query_from(text: str) -> Query:
    """Parse a query string. Short ones without an index are cached, since they repeat.

    Raises:
        InvalidRequest: It has too many fields.
    """
    repeats = len(text) <= QUERY_KEPT_CHARS and "index=" not in text and "cas=" not in text
    return _queries[text] if repeats else _query(text)


def _query(text: str) -> Query:
    """Parse a query string; see `query_from` for the error."""
    if len(text) < QUERY_FIELDS_MAX and "%" not in text and "+" not in text:
        return Query([field.partition("=")[::2] for field in text.split("&") if field])
    try:
        pairs = parse_qsl(text, keep_blank_values=True, max_num_fields=QUERY_FIELDS_MAX)
    except ValueError as error:
        raise InvalidRequest(f"Invalid query string: {error}") from error
    return Query(pairs)


_queries: Memo[str, Query] = Memo(
    Cache("queries", BY_CLIENTS.limit(64 * KIB, MIB)),
    _query,
    lambda _, query: 600 + 170 * len(query),
)


def read_options(query: Query) -> ReadOptions:
    """Return the options that all reads share.

    A flag is set if it is present; `raftreg.http.declared_input` removes those that are false.

    Raises:
        InvalidRequest: An option is invalid. The text is Consul's.
    """
    if query.options is None:
        query.options = _read_options(query) if query else DEFAULT_READ
    return query.options


def _read_options(query: Query) -> ReadOptions:
    return ReadOptions(
        index=_index(query.get("index", "")),
        wait_s=_wait(query.get("wait", "")),
        consistency=_consistency(query),
        cached="cached" in query,
        max_age_s=_max_age(query.get("max_age", "")),
        dc=query.get("dc", ""),
        peer=query.get("peer", ""),
        tags=tuple(tag for tag in query.all("tag") if tag),
        passing=_passing(query),
        node_meta=tuple(dict.fromkeys(map(_pair, query.all("node-meta")))),
        near=query.get("near", ""),
        filter=query.get("filter", ""),
        pretty="pretty" in query,
        sidecars="sidecars" in query,
    )


def uncached(options: ReadOptions) -> ReadOptions:
    """Return the options without `cached`, for endpoints that are never answered from a view."""
    return msgspec.structs.replace(options, cached=False) if options.cached else options


def _index(text: str) -> int:
    """Parse an unsigned 64-bit number; 0 when absent."""
    if not text:
        return 0
    if not (text.isascii() and text.isdigit() and len(text) <= 20 and int(text) < 1 << 64):
        raise InvalidRequest("Invalid index")
    return int(text)


def _wait(text: str) -> float:
    """Return the seconds to block: 5 minutes when absent or zero, at most 10 minutes."""
    if not text:
        return WAIT_DEFAULT_S
    try:
        seconds = parse_duration(text)
    except InvalidRequest as error:
        raise InvalidRequest("Invalid wait time") from error
    if seconds < 0:
        raise InvalidRequest("Invalid wait time")
    return min(seconds, WAIT_MAX_S) if seconds > 0 else WAIT_DEFAULT_S


def _consistency(query: Query) -> Consistency:
    """Return the consistency mode.

    `max_stale` must be a duration, but does not limit the age of the response to a stale read.
    """
    if text := query.get("max_stale", ""):
        try:
            parse_duration(text)
        except InvalidRequest as error:
            shown = text[:_SHOWN_CHARS_MAX]
            raise InvalidRequest(f'Invalid max_stale value "{shown}"') from error
    stale, consistent = "stale" in query, "consistent" in query
    if stale and consistent:
        raise InvalidRequest("Cannot specify ?stale with ?consistent, conflicting semantics.")
    if consistent and "cached" in query:
        raise InvalidRequest("Cannot specify ?cached with ?consistent, conflicting semantics.")
    if stale:
        return Consistency.STALE
    return Consistency.CONSISTENT if consistent else Consistency.DEFAULT


def _max_age(text: str) -> float | None:
    """Parse `?max_age` into seconds; None when absent."""
    if not text:
        return None
    try:
        return parse_duration(text)
    except InvalidRequest as error:
        raise InvalidRequest("Invalid max_age") from error


def _passing(query: Query) -> bool:
    """Return whether `?passing` is set. `?passing=false` counts as not set."""
    text = query.get("passing")
    if text is None:
        return False
    if text in _TRUE or text == "":
        return True
    if text in _FALSE:
        return False
    raise InvalidRequest("Invalid value for ?passing")


_TRUE = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE = frozenset({"0", "f", "F", "FALSE", "false", "False"})


def _pair(text: str) -> tuple[str, str]:
    """Parse `key:value` of `?node-meta`. The value may be empty."""
    key, _, value = text.partition(":")
    return key, value


def parse_bool(text: str, what: str) -> bool:
    """Parse a boolean as Go's `strconv.ParseBool` does.

    Args:
        text: The value.
        what: Name of the parameter, for the error.

    Raises:
        InvalidRequest: It is no boolean.
    """
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise InvalidRequest(f"Invalid value for {what}: {text[:_SHOWN_CHARS_MAX]!r}")


def parse_uint(text: str, message: str) -> int:
    """Parse an unsigned 64-bit number.

    Raises:
        InvalidRequest: It is no such number. The text of the error is `message`.
    """
    if not (text.isascii() and text.isdigit() and len(text) <= 20 and int(text) < 1 << 64):
        raise InvalidRequest(message)
    return int(text)
