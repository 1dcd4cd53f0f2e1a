"""Types of the fields of bodies, and checks for their values. Pure.

`raftreg.schema.bodies` converts a body to its declared type.
"""

import re
import sys
from collections.abc import Callable
from ipaddress import ip_address
from typing import Annotated, Any, Final
from uuid import UUID

from msgspec import Meta as Limit

from raftreg.caches import KIB, Cache, Memo
from raftreg.core.config.entries.common import DURATION, PREPARE
from raftreg.core.limits.row_limits import WRITTEN_ROWS_MAX, over_limit
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.model import (
    KV_TTL_MS_MAX,
    KV_TTL_MS_MIN,
    META_KEY_CHARS_MAX,
    META_PAIRS_MAX,
    META_VALUE_CHARS_MAX,
    NAME_BYTES_MAX,
    Status,
    Weights,
)

WEIGHT_MAX = 65_535
PORT_MAX = 65_535
#: Marks a property that `raftreg.server.openapi` removes from the document.
UNLISTED: Final = "x-unlisted"

#: A field that is read, but that the reference leaves out: a second name, or a field of responses.
type Unlisted[T] = Annotated[T, Limit(extra_json_schema={UNLISTED: True})]


def documented(**schema: Any) -> Limit:
    """Return limits in JSON Schema that only the OpenAPI document has.

    The reader of the field checks it. It accepts more, for programs written for Consul, or refuses
    a value in Consul's words.
    """
    return Limit(extra_json_schema=schema)


def prepared(prepare: Callable[[Any], Any]) -> Limit:
    """Return the mark of a type whose values pass through a function before their conversion."""
    return Limit(extra={PREPARE: prepare})


def counted(name: str) -> Limit:
    """Return the mark of a list or map that `refuse_long_list` checks before its items are read."""

    def check(value: object) -> object:
        refuse_long_list(name, len(value) if isinstance(value, list | dict) else 0)
        return value

    return prepared(check)


DURATION_SCHEMA: Final[dict[str, Any]] = {
    "type": "string",
    "pattern": r"^[0-9]{1,6}(\.[0-9]{1,3})?(ns|us|ms|s|m|h)$",
    "description": "a duration as in Go: `10s`, `1m30s`, `500ms`",
    "examples": ["10s", "1m"],
}
#: A Go duration (`10s`, `1m30s`, `1.5h`); see `seconds`.
Duration = Annotated[str, Limit(extra={DURATION: True}, extra_json_schema=DURATION_SCHEMA)]
Name = Annotated[str, documented(minLength=1, maxLength=128, pattern=r"^[A-Za-z0-9._:/-]+$")]
Port = Annotated[int, documented(minimum=0, maximum=PORT_MAX)]
Weight = Annotated[int, documented(minimum=1, maximum=WEIGHT_MAX)]
MetaMap = Annotated[
    dict[str, Annotated[str, documented(maxLength=META_VALUE_CHARS_MAX)]],
    documented(
        maxProperties=META_PAIRS_MAX,
        propertyNames={
            "minLength": 1,
            "maxLength": META_KEY_CHARS_MAX,
            "pattern": r"^[a-zA-Z0-9_-]+$",
        },
    ),
]
Host = Annotated[str, documented(maxLength=253, pattern=r"^[A-Za-z0-9.:-]*$")]
Tag = Annotated[str, documented(maxLength=255)]
Text = Annotated[str, documented(maxLength=4096)]
Base64 = Annotated[
    str, documented(pattern=r"^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$")
]
Count = Annotated[int, Limit(ge=0), documented(maximum=1000)]
#: Go's `uint64`. The flags of Consul's semaphores need all 64 bits.
Uint64 = Annotated[int, Limit(ge=0), documented(maximum=2**63 - 1)]

_META_KEY = re.compile(r"[a-zA-Z0-9_-]+\Z")


def fold(name: str) -> str:
    """Return the form in which field names are compared: `servicename` for `Service_Name`."""
    return _folded[name]


#: All bodies have the same few names.
_folded: Memo[str, str] = Memo(
    Cache("field_names", 192 * KIB),
    lambda name: name.replace("_", "").lower(),
    lambda name, _: 2 * sys.getsizeof(name),
)


def seconds(duration: str | None) -> float:
    """Return a `Duration` in seconds; 0 for a field that is not set."""
    return parse_duration(duration) if duration else 0.0


def status_of(text: str) -> Status | None:
    """Parse the status of a check. Return None for the empty text.

    Raises:
        InvalidRequest: The status has another name.
    """
    if not text:
        return None
    try:
        return Status(text)
    except ValueError:
        raise InvalidRequest(
            f"Bad check status {text[:32]!r}: it must be passing, warning or critical"
        ) from None


def name_of(text: str, what: str) -> str:
    """Check a name: at most 1024 bytes, and no control characters.

    Args:
        text: The name.
        what: Kind of the name, for the error.

    Raises:
        InvalidRequest: The name is invalid.
    """
    if len(text.encode()) > NAME_BYTES_MAX:
        raise InvalidRequest(f"Invalid {what}: longer than {NAME_BYTES_MAX} bytes")
    # Most names are printable, and `isprintable` is much faster than the loop.
    if not text.isprintable() and any(ord(char) < 0x20 or ord(char) == 0x7F for char in text):
        raise InvalidRequest(f"Invalid {what}: it holds a control character")
    return text


def node_id_of(text: str) -> str:
    """Return a node id in canonical form; "" stays empty. Raise InvalidRequest if it is no UUID."""
    if not text:
        return ""
    try:
        return str(UUID(text))
    except ValueError:
        raise InvalidRequest(f"Bad node ID {text[:64]!r}: it must be a UUID") from None


def port_of(port: int) -> int:
    """Check a port number; 0 means none. Raise InvalidRequest if it is out of range."""
    if port == -1:  # sent by Vault for a listener on a Unix socket
        return 0
    if not 0 <= port <= PORT_MAX:
        raise InvalidRequest(f"Invalid Port {port}: it must be between 0 and {PORT_MAX}")
    return port


def key_ttl_ms_of(ttl_s: float, shown: str) -> int:
    """Return the TTL of a key in milliseconds.

    Args:
        ttl_s: The TTL.
        shown: The TTL as sent, for the error.

    Raises:
        InvalidRequest: It is shorter than a second or longer than a year.
    """
    if not KV_TTL_MS_MIN <= round(ttl_s * 1000) <= KV_TTL_MS_MAX:
        raise InvalidRequest(f"Invalid ttl {shown[:32]!r}: it must be between 1s and 8784h")
    return round(ttl_s * 1000)


def service_address_of(text: str) -> str:
    """Check an IP address or host name. Raise InvalidRequest for "any address" such as 0.0.0.0."""
    name_of(text, "service address")
    if not text.startswith(("0", ":")):  # parsing takes long
        return text
    try:
        unusable = ip_address(text).is_unspecified
    except ValueError:
        return text
    if unusable:
        raise InvalidRequest("Invalid service address")
    return text


def checked_weights(weights: Weights) -> Weights:
    """Check weights. Raise InvalidRequest if one is out of range."""
    if weights.passing < 1:
        raise InvalidRequest("Invalid Weights: Passing must be greater than 0")
    if weights.warning < 0:
        raise InvalidRequest("Invalid Weights: Warning must be greater or equal than 0")
    if max(weights.passing, weights.warning) > WEIGHT_MAX:
        raise InvalidRequest(f"Invalid Weights: they must be at most {WEIGHT_MAX}")
    return weights


def refuse_long_list(name: str, count: int) -> None:
    """Refuse a list that no write may have, before its items are read, which takes long.

    Raises:
        TooLarge: It has more than `WRITTEN_ROWS_MAX` items.
    """
    if count > WRITTEN_ROWS_MAX:
        raise TooLarge(over_limit(f"{name} in one request", count, WRITTEN_ROWS_MAX).message)


def meta_of(meta: dict[str, str], owner: str) -> dict[str, str]:
    """Check metadata against Consul's limits.

    Args:
        meta: The metadata.
        owner: "Node" or "Service", for the error.

    Raises:
        InvalidRequest: There are too many pairs, or a key or value is invalid.
    """
    if len(meta) > META_PAIRS_MAX:
        raise InvalidRequest(
            f"Invalid {owner} Meta: a {owner.lower()} can't hold more than {META_PAIRS_MAX} pairs"
        )
    for key, value in meta.items():
        if not _META_KEY.match(key) or len(key) > META_KEY_CHARS_MAX:
            raise InvalidRequest(
                f"Invalid {owner} Meta: key {key[:META_KEY_CHARS_MAX]!r} must be 1 to "
                f"{META_KEY_CHARS_MAX} characters of A-Z a-z 0-9 _ -"
            )
        if len(value) > META_VALUE_CHARS_MAX:
            raise InvalidRequest(
                f"Invalid {owner} Meta: the value of {key!r} is longer than "
                f"{META_VALUE_CHARS_MAX} characters"
            )
    return meta
