"""Finds the end of an HTTP response; parses only the head, and counts the body."""

_END_OF_HEAD = b"\r\n\r\n"
_LAST_CHUNK = b"0\r\n\r\n"
CHUNKED = -1


def end_of_head(data: bytes | bytearray, end: int) -> int:
    """Return the index after the head, -1 if it is incomplete; only the first `end` bytes of `data`
    are valid.
    """
    at = data.find(_END_OF_HEAD, 0, end)
    return -1 if at < 0 else at + len(_END_OF_HEAD)


def body_bytes(data: bytes | bytearray, head_end: int) -> int:
    """Return the length of the body according to the head, or `CHUNKED`.

    Raises:
        ValueError: The length is not a number.
    """
    at = data.find(b"Content-Length: ", 0, head_end)
    if at < 0:
        head = bytes(data[:head_end]).lower()
        if b"transfer-encoding: chunked" in head:
            return CHUNKED
        at = head.find(b"content-length: ")
        if at < 0:
            return 0
    return int(data[at + 16 : data.find(b"\r", at)])


def chunks_end(tail: bytes | bytearray) -> bool:
    """Return whether a chunked body is complete, by the last bytes read.

    Only one request is open, so no data follows its response, and JSON has no bare CR LF that could
    look like the end.
    """
    return tail.endswith(_LAST_CHUNK)
