"""Format of a snapshot of the state.

A snapshot is a magic line followed by frames. It is sent in chunks of about 64 KiB, whose borders
have no meaning. A frame is:

    u8 table number | u32 payload length | u32 CRC-32 of the payload | payload: msgpack list of rows

All numbers are big-endian. The header frame comes first. The last frame is the trailer, with the
number of rows of each table, which reveals a truncated snapshot. Rows are written in table order,
and a restore keeps it: equal states produce equal bytes on every server, without sorting.
`tables.py` declares the tables.
"""

import struct

import msgspec

#: Version of the framing. The data format, which users see, is in `decoding.Summary`.
FORMAT = 1
MAGIC = b"raftreg snapshot\n"
CHUNK_BYTES = 64 * 1024
#: A frame has at least one row. The largest rows have the size of a command or a restored part.
FRAME_BYTES_MAX = 16 * 1024 * 1024
FRAME = struct.Struct(">BII")


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """All values of the state that are not rows."""

    format: int
    index: int
    time_ms: int
    index_floor: int
    kv_floor: int
    sessions_changed: int
    sessions_ended: int
    config_deleted: int
    names_gone: dict[str, int]
    #: Unfinished restore: its id and the cluster time of its last part.
    staging: tuple[str, int] | None
    queries_changed: int = 0
    queries_deleted: int = 0
    coordinates_changed: int = 0
    coordinates_dropped: int = 0


KVRow = tuple[str, bytes, int, str | None, int, int, int]
