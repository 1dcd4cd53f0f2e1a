"""Convert values of settings, and explain errors without names of types. Pure."""

import re
import types
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import msgspec

from raftreg.config.fields import is_duration
from raftreg.durations import parse_duration
from raftreg.errors import ConfigurationError, InvalidRequest

_NUMBER = re.compile(r"\d+(\.\d*)?")
_SEPARATORS = re.compile(r"[,\s]+")
_NAMES = {int: "a whole number", float: "a number", str: "a text", bool: "true or false"}


def converted(value: object, hint: Any, source: str, *, is_text: bool = False) -> Any:
    """Convert the value of a setting to its type.

    Args:
        value: As it was given.
        hint: Type of the setting.
        source: Where it was given, for the message.
        is_text: It comes from a variable: it may stand for a number, a list or a table.

    Raises:
        ConfigurationError: The value can't be used; the text says what can.
    """
    try:
        given = _split(str(value), hint) if is_text else value
        return msgspec.convert(_read(given, hint), type=_plain(hint), strict=not is_text)
    except (msgspec.ValidationError, InvalidRequest) as problem:
        wanted = _wanted(hint)
        # For errors in items of a list, only the text of msgspec is exact.
        why = f"it must be {wanted}" if wanted else str(problem)
        raise ConfigurationError(f"{source.strip()}: {value!r} can't be used: {why}") from None


def _split(text: str, hint: Any) -> object:
    """Split the text of an environment variable where the type is a list or a table.

    An empty text is None where the type allows it.
    """
    if get_origin(hint) is tuple:
        return [part for part in _SEPARATORS.split(text) if part]
    if get_origin(hint) is dict:
        pairs = (part.partition("=") for part in _SEPARATORS.split(text) if part)
        return {name: value for name, _, value in pairs}
    if text == "" and type(None) in get_args(hint):
        return None
    return text.lower() if bool in (hint, *get_args(hint)) else text


def _read(value: Any, hint: Any) -> Any:
    """Normalize a value: durations to seconds, a single text to a list, choices to lower case."""
    arguments = get_args(hint)
    if is_duration(hint):
        return _seconds(value, whole=arguments[0] is int)
    if type(None) in arguments:
        return _read(value, arguments[0])
    if get_origin(hint) is tuple:
        items = value if isinstance(value, list | tuple) else [value]
        return [_read(item, arguments[0]) for item in items]
    if get_origin(hint) is dict and isinstance(value, dict):
        return {name: _read(item, arguments[1]) for name, item in value.items()}
    return value.lower() if get_origin(hint) is Literal and isinstance(value, str) else value


def _seconds(value: object, *, whole: bool) -> object:
    """Convert a duration such as "10s" to seconds. A plain number already counts seconds."""
    if not isinstance(value, str):
        return value
    seconds = float(value) if _NUMBER.fullmatch(value) else parse_duration(value)
    return int(seconds) if whole and seconds.is_integer() else seconds


def _wanted(hint: Any) -> str:
    """Describe the values that a type allows; "" when the error of msgspec is clearer."""
    arguments = get_args(hint)
    if is_duration(hint):
        return 'a duration such as "10s" or "1m30s", or a number of seconds'
    if get_origin(hint) is Annotated:
        return _bounded(*arguments)
    if get_origin(hint) in {Union, types.UnionType}:
        return _wanted(arguments[0])
    if get_origin(hint) is tuple:
        item = _wanted(arguments[0])
        return f"a list, each item {item}" if item else ""
    if get_origin(hint) is Literal:
        return f"one of {', '.join(arguments)}"
    return _NAMES.get(hint, "")


def _bounded(kind: Any, limits: msgspec.Meta) -> str:
    """Describe a type with limits: its own description, or its range."""
    if limits.description:
        return limits.description
    name = _NAMES.get(kind, "") if limits.pattern is None else ""
    if limits.ge is None or not name:
        return name
    if limits.le is None:
        return f"{name} of at least {limits.ge}"
    return f"{name} from {limits.ge} to {limits.le}"


def _plain(hint: Any) -> Any:
    """Replace the form of unions that msgspec does not support."""
    return Union[get_args(hint)] if get_origin(hint) is types.UnionType else hint  # noqa: UP007
