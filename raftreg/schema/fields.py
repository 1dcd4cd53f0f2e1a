"""Reader for the fields of JSON bodies, and checks for their values. Pure."""

import re
import sys
from collections.abc import Mapping
from ipaddress import ip_address
from itertools import islice
from typing import Annotated, Any, NoReturn
from uuid import UUID

from msgspec import Meta as Limit

from raftreg.caches import KIB, Cache, Memo
from raftreg.core.limits.row_limits import over_limit
from raftreg.core.limits.rules import WRITTEN_ROWS_MAX
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.model import (
    KV_TTL_MS_MAX,
    KV_TTL_MS_MIN,
    META_KEY_CHARS_MAX,
    META_PAIRS_MAX,
    META_VALUE_CHARS_MAX,
    NAME_BYTES_MAX,
    ServiceAddress,
    Status,
    Weights,
)
from raftreg.schema.near_names import did_you_mean, near_name

WEIGHT_MAX = 65_535
PORT_MAX = 65_535
_COMPARED_MAX = 32

#: A Go duration (`10s`, `1m30s`, `1.5h`), see `raftreg.durations.parse_duration`.
Duration = Annotated[
    str,
    Limit(
        pattern=r"^[0-9]{1,6}(\.[0-9]{1,3})?(ns|us|ms|s|m|h)$",
        description="a duration as in Go: `10s`, `1m30s`, `500ms`",
        examples=["10s", "1m"],
    ),
]

# Types for the OpenAPI document. All values that they allow are accepted, which a test checks. The
# functions below accept some more, for programs written for Consul.
Name = Annotated[str, Limit(min_length=1, max_length=128, pattern=r"^[A-Za-z0-9._:/-]+$")]
Port = Annotated[int, Limit(ge=0, le=PORT_MAX)]
Weight = Annotated[int, Limit(ge=1, le=WEIGHT_MAX)]
MetaKey = Annotated[
    str, Limit(min_length=1, max_length=META_KEY_CHARS_MAX, pattern=r"^[a-zA-Z0-9_-]+$")
]
MetaValue = Annotated[str, Limit(max_length=META_VALUE_CHARS_MAX)]
MetaMap = Annotated[dict[MetaKey, MetaValue], Limit(max_length=META_PAIRS_MAX)]
Host = Annotated[str, Limit(max_length=253, pattern=r"^[A-Za-z0-9.:-]*$")]
Tag = Annotated[str, Limit(max_length=255)]
Text = Annotated[str, Limit(max_length=4096)]
Base64 = Annotated[
    str, Limit(pattern=r"^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$")
]
Count = Annotated[int, Limit(ge=0, le=1000)]

#: Common invalid forms of a duration: `10`, `10 s`, `10 seconds`.
_SECONDS = re.compile(r"\s*([0-9]{1,9})\s*(?:s|secs?|seconds?)?\s*\Z", re.IGNORECASE)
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


def names(text: str) -> dict[str, str]:
    """Return the field names in a text by their folded form."""
    return {fold(name): name for name in text.split()}


class Fields:
    """A JSON object whose fields are read by name, in any letter case.

    A field with null, `""`, `0`, `false`, `[]` or `{}` counts as not set, whatever its type.
    Clients in Go send these zero values for fields that are not set.

    The methods take several names of the same field. They return the first one that is set, and
    raise InvalidRequest for a value of the wrong type.

    Args:
        value: The decoded object. None counts as an empty object.
        where: Its path in the body, for errors; "" for the body itself.

    Raises:
        InvalidRequest: The value is no object.
    """

    def __init__(self, value: object, where: str = "") -> None:
        if value is None:
            value = {}
        if not isinstance(value, dict):
            raise InvalidRequest(
                f"Request decode failed: {where or 'the body'} must be a JSON object, "
                f"got {_kind(value)}"
            )
        self._where = where
        self._given: dict[str, Any] = value
        self._values: dict[str, Any] = dict(zip(map(fold, value), value.values(), strict=True))

    def __contains__(self, name: str) -> bool:
        return self._values.get(_folded[name]) is not None

    def sent_like(self, known: tuple[str, ...]) -> list[str]:
        """Return the known names of the first fields that are sent, even misspelt or with null."""
        found = (near_name(name, known) for name in islice(self._given, _COMPARED_MAX))
        return list(filter(None, found))

    def refuse_unknown(self, known: Mapping[str, str]) -> None:
        """Raise an error if the object has an unknown field.

        Args:
            known: Names of the known fields by their folded form (see `names`).

        Raises:
            InvalidRequest: There is an unknown field. The text suggests a known field with a
                similar name.
        """
        if self._values.keys() <= known.keys():
            return
        for name in self._given:
            if fold(name) not in known:
                hint = did_you_mean(name, known.values())
                raise InvalidRequest(f'Request decode failed: json: unknown field "{name}"{hint}')

    def get(self, *names: str) -> Any:
        """Return the first field that is set, unchanged.

        If none is set, return the first zero value that was sent, or None.
        """
        zero = None
        for name in names:
            value = self._values.get(_folded[name])
            if value:
                return value
            if zero is None:
                zero = value
        return zero

    def text(self, *names: str, default: str = "") -> str:
        """Return a string."""
        value = self._values.get(_folded[names[0]]) if len(names) == 1 else self.get(*names)
        if isinstance(value, str):
            return value
        if value:
            self._wrong(names[0], "a string", value)
        return default

    def integer(self, *names: str, default: int = 0, low: int = -(1 << 63)) -> int:
        """Return an integer of at least `low` and below 2**64."""
        value = self.get(*names)
        if isinstance(value, float) and value.is_integer():
            value = int(value)
        if isinstance(value, int) and not isinstance(value, bool) and low <= value < 1 << 64:
            return value
        if value:
            self._wrong(names[0], "a whole number", value)
        return default

    def boolean(self, *names: str, default: bool = False) -> bool:
        """Return a boolean."""
        value = self.get(*names)
        if isinstance(value, bool):
            return value
        if value:
            self._wrong(names[0], "true or false", value)
        return default

    def duration_s(self, *names: str, default: float = 0.0) -> float:
        """Return a duration in seconds. Numbers in the body count nanoseconds."""
        value = self.get(*names)
        if not value and (isinstance(value, bool) or not isinstance(value, int | float)):
            return default
        try:
            return parse_duration(value)
        except InvalidRequest as error:
            raise InvalidRequest(
                f"Request decode failed: {self._path(names[0])}: {error.message}; "
                f"{_duration_advice(value)}"
            ) from error

    def texts(self, *names: str) -> tuple[str, ...]:
        """Return a list of strings."""
        return tuple(
            item if isinstance(item, str) else self._wrong(names[0], "a list of strings", item)
            for item in self.items(*names)
        )

    def text_map(self, *names: str) -> dict[str, str]:
        """Return an object whose values are strings."""
        value = self.get(*names)
        if not value:
            return {}
        if not isinstance(value, dict) or not all(isinstance(v, str) for v in value.values()):
            self._wrong(names[0], "an object of strings", value)
        return dict(value)

    def mapping(self, *names: str) -> dict[str, Any]:
        """Return an object."""
        value = self.get(*names)
        if not value:
            return {}
        if not isinstance(value, dict):
            self._wrong(names[0], "an object", value)
        return dict(value)

    def items(self, *names: str) -> list[Any]:
        """Return a list."""
        value = self.get(*names)
        if not value:
            return []
        if not isinstance(value, list):
            self._wrong(names[0], "a list", value)
        return list(value)

    def fields(self, *names: str) -> Fields | None:
        """Return an object as `Fields`; None if it is not set. An empty object counts as set."""
        value = self.get(*names)
        if not value and not isinstance(value, dict):
            return None
        return Fields(value, self._path(names[0]))

    def _path(self, name: str) -> str:
        return f"{self._where}.{name}" if self._where else name

    def _wrong(self, name: str, wanted: str, value: object) -> NoReturn:
        """Raise the error for a value of the wrong type."""
        raise InvalidRequest(
            f"Request decode failed: {self._path(name)} must be {wanted}, got {_kind(value)}"
        )


def _duration_advice(value: object) -> str:
    """Return advice on the form of a duration, with the probable number if there is one."""
    found = _SECONDS.match(value) if isinstance(value, str) else None
    return f'write "{found[1]}s"' if found else 'write "10s" or "1m30s"'


def _kind(value: object) -> str:
    """Return the JSON name of a value's type."""
    match value:
        case bool():
            return "a boolean"
        case None:
            return "null"
        case int() | float():
            return "a number"
        case str():
            return "a string"
        case list():
            return "a list"
        case _:
            return "an object"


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


def service_port_of(fields: Fields) -> int:
    """Return the port of an instance: `Port`, or else the default one of `Ports`, or its first."""
    port, ports = fields.integer("Port"), [Fields(item, "Ports") for item in fields.items("Ports")]
    if not port and ports:
        default = next((item for item in ports if item.boolean("Default")), ports[0])
        port = default.integer("Port")
    return port_of(port)


def key_ttl_ms_of(seconds: float, shown: str) -> int:
    """Return the TTL of a key in milliseconds.

    Args:
        seconds: The TTL.
        shown: The TTL as sent, for the error.

    Raises:
        InvalidRequest: It is shorter than a second or longer than a year.
    """
    if not KV_TTL_MS_MIN <= round(seconds * 1000) <= KV_TTL_MS_MAX:
        raise InvalidRequest(f"Invalid ttl {shown[:32]!r}: it must be between 1s and 8784h")
    return round(seconds * 1000)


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


def weights_of(fields: Fields, *, by_catalog: bool = False) -> Weights:
    """Return the `Weights` of an instance; 1 and 1 by default.

    Args:
        fields: The instance.
        by_catalog: Treat a `Passing` of 0 as not set even if `Warning` is set, as Consul's catalog
            does. Its agent refuses it.

    Raises:
        InvalidRequest: A weight is out of range.
    """
    given = fields.fields("Weights")
    if given is None:
        return Weights()
    weights = Weights(given.integer("Passing", default=1), given.integer("Warning", default=1))
    # Clients in Go always send both, with 0 for a weight that is not set.
    if not weights.passing and (by_catalog or not given.get("Warning")):
        return Weights()
    return checked_weights(weights)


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


def tagged_addresses_of(fields: Fields) -> dict[str, ServiceAddress]:
    """Return the `TaggedAddresses` of an instance. Raise InvalidRequest if one is invalid."""
    addresses, given = {}, fields.mapping("TaggedAddresses")
    refuse_long_list("tagged addresses", len(given))
    for tag, value in given.items():
        item = Fields(value, f"TaggedAddresses.{tag}")
        addresses[tag] = ServiceAddress(
            service_address_of(item.text("Address")), port_of(item.integer("Port"))
        )
    return addresses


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
