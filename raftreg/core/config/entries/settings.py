"""Settings with a range for each number, and the type of their JSON form. Pure.

A class of settings defines names, types, ranges and defaults once:

    class Window(Settings, frozen=True, kw_only=True):
        span_s: Annotated[float, seconds(0.1, 3600)] = 10.0

Its constructor refuses numbers that are out of range. `json_type` makes the type that configuration
entries and the OpenAPI document use: names are in CamelCase there, and durations are text as Go
writes them (`Span: "10s"`).
"""

import enum
import inspect
import re
from functools import cache
from types import UnionType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    Literal,
    TypedDict,
    Union,
    get_args,
    get_origin,
)

import msgspec
from msgspec import Meta as Limits

from raftreg.core.config.entries.common import DURATION
from raftreg.errors import RaftregError

#: Keys in `Limits.extra` of a duration in JSON: its range in seconds.
LEAST_S: Final = "least_s"
MOST_S: Final = "most_s"


class MeshConfigError(RaftregError):
    """Settings of the mesh are out of range or contradict each other; the text names the field."""

    code = "mesh_config"
    http_status = 400
    exit_code = 2


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Base class of settings. The constructor checks the range of each number.

    A subclass with rules of its own adds them in `__post_init__`.

    Attributes:
        ORDERED: Pairs of fields of which the first must not exceed the second.

    Raises:
        MeshConfigError: A rule is broken; the text begins with the field.
    """

    ORDERED: ClassVar[tuple[tuple[str, str], ...]] = ()

    def __post_init__(self) -> None:
        """Check ranges and order."""
        for name, (low, high) in _ranges(type(self)).items():
            value = getattr(self, name)
            if value is not None and not low <= value <= high:
                raise _out_of_range(name, value, low, high)
        for lesser, greater in self.ORDERED:
            least, value = getattr(self, lesser), getattr(self, greater)
            if least > value:
                raise MeshConfigError(
                    f"{greater}: must not be below {lesser} ({least:g}), is {value:g}"
                )


def within(field: str, value: float, low: float, high: float) -> None:
    """Require low <= value <= high. NaN is never in a range.

    Raises:
        MeshConfigError: It is not; the text has the field, its range and the value.
    """
    if not low <= value <= high:
        raise _out_of_range(field, value, low, high)


def _out_of_range(field: str, value: float, low: float, high: float) -> MeshConfigError:
    return MeshConfigError(f"{field}: must be from {low:g} to {high:g}, not {value:g}")


def adjusted[S: Settings](settings: S, **values: float) -> S:
    """Return settings with other values, each moved to the nearest one in the range of its field.

    For numbers from Consul's entries, which have no upper limits.
    """
    ranges = _ranges(type(settings))
    moved = {
        name: min(max(value, ranges[name][0]), ranges[name][1]) for name, value in values.items()
    }
    return msgspec.structs.replace(settings, **moved)


def seconds(least_s: float, most_s: float) -> Limits:
    """Return the range of a duration. The field is a number of seconds, and text in JSON."""
    return Limits(ge=least_s, le=most_s, extra={DURATION: True})


@cache
def _ranges(settings: type[Settings]) -> dict[str, tuple[float, float]]:
    """Return the least and the greatest value of each field that is a number."""
    found: dict[str, tuple[float, float]] = {}
    for field in msgspec.structs.fields(settings):
        hint = _required(field.type)
        if get_origin(hint) is Annotated:
            limits = get_args(hint)[1]
            if limits.ge is not None:
                found[field.name] = limits.ge, limits.le
    return found


def _required(hint: Any) -> Any:
    """Return a type without `| None`."""
    return get_args(hint)[0] if get_origin(hint) in (Union, UnionType) else hint


def plain_type(hint: Any) -> Any:
    """Return the type of a field without `| None` and without its range."""
    hint = _required(hint)
    return get_args(hint)[0] if get_origin(hint) is Annotated else hint


# -- JSON ------------------------------------------------------------------------------------------


def json_name(field: str) -> str:
    """Return the JSON name of a field.

    `slow_call_s` is `SlowCall`: durations have their unit in the value. `bytes_per_s` is
    `BytesPerSecond`.
    """
    words = re.sub("per_s$", "per_second", field).split("_")
    return "".join(word[:1].upper() + word[1:] for word in words if word != "s")


def json_type(settings: type[Settings], name: str, *, switch: bool = False, **groups: Any) -> Any:
    """Make the type of settings in JSON: a TypedDict in which all fields are optional.

    Args:
        settings: The class.
        name: Name of the type in the OpenAPI document.
        switch: Whether `Enabled: false` turns the settings off.
        groups: JSON types of fields that can't be made from the class, by JSON name. These are the
            fields that are settings themselves, and those with another range in JSON.
    """
    fields: dict[str, Any] = {"Enabled": bool} if switch else {}
    for field in msgspec.structs.fields(settings):
        key = json_name(field.name)
        fields[key] = groups.get(key) or _json_type(field.type)
    made: Any = TypedDict(name, fields, total=False)  # type: ignore[misc]
    made.__doc__ = (inspect.getdoc(settings) or "").partition("\n")[0]
    return made


def _json_type(hint: Any) -> Any:
    """Return the JSON type of a field. Durations are text, enums are their values."""
    hint = _required(hint)
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        inner, limits = arguments
        if (limits.extra or {}).get(DURATION):
            return _duration(limits.ge, limits.le)
        return Annotated[_json_type(inner), limits]
    if origin in (tuple, frozenset):
        return list[_json_type(arguments[0])]  # type: ignore[misc]
    if isinstance(hint, type) and issubclass(hint, enum.Enum):
        return Literal[tuple(each.value for each in hint)]
    return hint


def _duration(least_s: float, most_s: float) -> Any:
    """Return the type of a duration as text."""
    limits = Limits(
        description=f"a duration from {least_s:g} s to {most_s:g} s, in the form of Go",
        examples=["10s"],
        extra={DURATION: True, LEAST_S: least_s, MOST_S: most_s},
        max_length=64,
    )
    return Annotated[str, limits]
