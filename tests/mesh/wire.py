"""Parts of a report as bytes, to compare them after a round trip and to try any bytes."""

from typing import Any

import msgspec

from raftreg.errors import InvalidRequest


def encode(part: Any) -> bytes:
    """Encode a part that has a form for the wire."""
    return msgspec.msgpack.encode(part.to_wire())


def decoded(data: bytes, wire: type, label: str) -> Any:
    """Decode a wire form. Bytes that do not fit its type raise `InvalidRequest` with the label."""
    try:
        return msgspec.msgpack.decode(data, type=wire)
    except msgspec.DecodeError as error:
        raise InvalidRequest(f"{label}: {error}") from error
