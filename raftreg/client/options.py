"""Options that all reads share, and the encoding of paths, queries and values."""

import enum
from collections.abc import Mapping, Sequence
from urllib.parse import quote, urlencode

import msgspec

from raftreg.errors import InvalidRequest

ParamValue = str | int | Sequence[str] | None
Params = Mapping[str, ParamValue]
#: Value of a key; text is stored as UTF-8.
Value = bytes | bytearray | memoryview | str


class Consistency(enum.Enum):
    """Consistency of a read.

    DEFAULT and CONSISTENT are linearizable. STALE returns the state of the server that receives
    the request, which also works without a leader.
    """

    DEFAULT = ""
    STALE = "stale"
    CONSISTENT = "consistent"


class Read(msgspec.Struct, frozen=True, kw_only=True):
    """Options of a read.

    Attributes:
        consistency: See `Consistency`.
        cached: An agent may answer from its local copy of the catalog.
        dc: Datacenter; "": that of the client, or else of the server.
        node_meta: Metadata as "key:value" texts; only nodes that have all of them.
    """

    consistency: Consistency = Consistency.DEFAULT
    cached: bool = False
    dc: str = ""
    node_meta: tuple[str, ...] = ()

    def params(self, **more: ParamValue) -> dict[str, ParamValue]:
        """Return query parameters, with further ones as in `encode_params`."""
        query: dict[str, ParamValue] = {}
        if self.consistency is not Consistency.DEFAULT:
            query[self.consistency.value] = ""
        if self.cached:
            query["cached"] = ""
        if self.dc:
            query["dc"] = self.dc
        if self.node_meta:
            query["node-meta"] = self.node_meta
        return {**query, **more}


DEFAULT_READ = Read()


def typed[T](name: str, value: T, kind: type[T]) -> T:
    """Return an argument. Raises `InvalidRequest` if it has another type.

    None would leave a condition out of the query, and so make a write unconditional.
    """
    if not isinstance(value, kind):
        raise InvalidRequest(f"{name} must be {kind.__name__}, not {type(value).__name__}")
    return value


def value_bytes(value: Value) -> bytes:
    """Return the bytes to store for a value. Raises `InvalidRequest` if it has another type."""
    if not isinstance(value, Value):
        raise InvalidRequest(
            f"a value must be bytes or str, not {type(value).__name__}: "
            "encode it first, such as by json.dumps(value)"
        )
    return value.encode() if isinstance(value, str) else bytes(value)


def flag(on: bool) -> str | None:
    """Return the value of a parameter without a value, such as `?stale`; None leaves it out."""
    return "" if on else None


def encode_params(params: Params | None, datacenter: str = "") -> str:
    """Return the query text. None is left out, a list repeats its name, "" is a bare flag.

    `datacenter` is the default of the parameter `dc`.
    """
    if datacenter:
        params = {"dc": datacenter, **(params or {})}
    pairs: list[tuple[str, str]] = []
    for name, value in (params or {}).items():
        if value is None:
            continue
        values = [value] if isinstance(value, str | int) else value
        pairs.extend((name, str(each)) for each in values)
    return urlencode(pairs, quote_via=quote)


def segment(name: str) -> str:
    """Percent-encode a name as one segment of a path. Servers would resolve a plain "." or ".."."""
    return name.replace(".", "%2E") if name in {".", ".."} else quote(name, safe="")


def equals(field: str, value: str) -> str:
    """Return the filter expression that selects the rows with a value in a field."""
    return f"{field} == {msgspec.json.encode(value).decode()}"


def key_path(key: str) -> str:
    """Percent-encode a key of the KV store.

    Slashes stay, except in a key with an empty, "." or ".." segment: servers would take its path
    for a relative one and shorten it.
    """
    *folders, last = typed("key", key, str).split("/")
    plain = not {"", ".", ".."}.intersection(folders) and last not in {".", ".."}
    return f"/v1/kv/{quote(key) if plain else segment(key)}"
