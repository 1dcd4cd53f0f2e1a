"""Bodies of requests and responses: each byte depends on the call's number and on its position."""

from typing import Final

BYTES_MAX: Final = 1 << 20


def content(call: int, length: int) -> bytes:
    """Return the body that belongs to a call.

    Args:
        call: Its number.
        length: Length in bytes.
    """
    pieces = length // len(f"{call}:0/") + 1
    # Each piece has its position, so that swapped pieces are detected.
    return "".join(f"{call}:{place}/" for place in range(pieces)).encode()[:length]
