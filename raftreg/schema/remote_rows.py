"""The blocking query by which an agent follows names in its server's copy of another datacenter.

One query has all names of a datacenter. Both bodies are msgpack.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from raftreg.core.datacenters.rows import CallTerms, Kind
from raftreg.model import Check, Node, ServiceInstance

#: Followed by the name of the datacenter.
ROWS_PATH: Final = "/v1/internal/remote-rows/"
WAIT_MAX_S: Final = 60.0
QUERY_NAMES_MAX: Final = 4096
NAME_CHARS_MAX: Final = 1024

#: The name is in lower case.
Key = tuple[Kind, Annotated[str, Meta(max_length=NAME_CHARS_MAX)]]
#: Arguments of `Catalog.load`.
Page = tuple[list[Node], list[ServiceInstance], list[Check]]


class Known(msgspec.Struct, frozen=True, array_like=True):
    """A name, with the fields of its last `PackedRows` and the seconds since their arrival."""

    key: Key
    digest: bytes = b""
    index: int = 0
    age_s: float = 0.0


class RowsQuery(msgspec.Struct, frozen=True):
    """Waits until the rows of a name, or `is_down`, differ. `join` is `Peer.id`."""

    join: str
    names: Annotated[tuple[Known, ...], Meta(max_length=QUERY_NAMES_MAX)] = ()
    is_down: bool = False
    wait_s: Annotated[float, Meta(ge=0, le=WAIT_MAX_S)] = 0.0


class PackedRows(msgspec.Struct, frozen=True):
    """All rows of a name.

    Attributes:
        digest: Hash of the rows and the terms, equal at all servers.
        index: Index of the copy from which they were read.
        pages: Each is a `Page`, compressed by zlib.
        size_bytes: Size of the pages before compression.
    """

    key: Key
    digest: bytes
    index: int
    pages: list[bytes]
    size_bytes: int
    terms: CallTerms = CallTerms()


class RowsReply(msgspec.Struct, frozen=True):
    """The state of the server's copy, and some or all of the names that differ."""

    index: int
    is_down: bool
    changed: list[PackedRows]
