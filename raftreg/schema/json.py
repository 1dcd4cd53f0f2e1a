"""JSON encoder and decoder, with a limit for nesting."""

from __future__ import annotations

from typing import Any

import orjson

from raftreg.errors import InvalidRequest

DEPTH_MAX = 64


def dumps(value: object, *, pretty: bool = False) -> bytes:
    """Encode a value. `pretty` indents by four spaces and adds a line feed, as Consul does.

    Raises:
        TypeError: The value has no JSON form.
    """
    if not pretty:
        return orjson.dumps(value)
    import json  # noqa: PLC0415 - rarely used, and slow to import

    return json.dumps(value, indent=4, ensure_ascii=False).encode() + b"\n"


def loads(body: bytes) -> Any:
    """Decode a JSON body.

    Raises:
        InvalidRequest: It is empty, malformed, or nested deeper than `DEPTH_MAX`.
    """
    if not body.strip():
        raise InvalidRequest("Request decode failed: EOF")
    try:
        value = orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise InvalidRequest(f"Request decode failed: {error}") from error
    _check_depth(value)
    return value


def _check_depth(value: object) -> None:
    """Refuse nesting that would exhaust a recursive function, here or in a client."""
    level: list[object] = [value]
    for _ in range(DEPTH_MAX):
        level = [
            item
            for outer in level
            if isinstance(outer, dict | list)
            for item in (outer.values() if isinstance(outer, dict) else outer)
        ]
        if not level:
            return
    raise InvalidRequest(f"Request decode failed: nested deeper than {DEPTH_MAX} levels")
