"""Decoders for untrusted input that raise one kind of error.

For invalid UTF-8 and for deep nesting `msgspec` raises `UnicodeDecodeError` and `RecursionError`.
The decoders here turn both into `msgspec.DecodeError`, so that a caller can't forget to catch them
and be stopped by a few bytes of input.
"""

import json  # noqa: TID253 - msgspec does not detect encodings
import re
from typing import Any, Final

import msgspec

#: The integers that msgpack can store, in the log and in snapshots.
_INTEGERS: Final = range(-(2**63), 2**64)
_POSITION: Final = re.compile(r"\(byte (\d+)\)$")
_TRUNCATED: Final = "Input data was truncated"


def file_text(data: bytes) -> str:
    """Decode a text file that a person wrote: UTF-8, or UTF-16 as PowerShell writes it.

    Line ends are converted to a line feed. A byte order mark is dropped at the start of each line,
    since files that were joined by `cat` have several.

    Raises:
        ValueError: The encoding is another one; the message names the line.
    """
    encoding = json.detect_encoding(data)  # by the mark, or else by zeros in the first character
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        name = encoding[:6].upper().rstrip("-")
        raise ValueError(f"line {line} is not {name}: save the file as UTF-8") from error
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    return text.lstrip("\ufeff").replace("\n\ufeff", "\n")


def json_value(data: bytes) -> Any:
    """Decode JSON of any shape. Its integers may have any size; see `storable`.

    Raises:
        msgspec.DecodeError: The bytes are not JSON, or the nesting exhausts the stack. A syntax
            error names its line and column.
    """
    try:
        return msgspec.json.decode(data)
    except msgspec.DecodeError as error:
        raise msgspec.DecodeError(_with_line(str(error), data)) from error
    except UnicodeDecodeError as error:
        raise msgspec.DecodeError(f"invalid UTF-8: {error.reason}") from error
    except RecursionError as error:
        raise msgspec.DecodeError("nested too deeply") from error


def storable(value: Any) -> Any:
    """Return a decoded value in which floats replace the integers beyond 64 bits.

    Raises:
        msgspec.DecodeError: An integer is too large for a float.
    """
    if type(value) is dict:
        return {name: storable(member) for name, member in value.items()}
    if type(value) is list:
        return [storable(item) for item in value]
    try:
        return float(value) if type(value) is int and value not in _INTEGERS else value
    except OverflowError:
        raise msgspec.DecodeError("Number out of range") from None


def _with_line(message: str, data: bytes) -> str:
    """Name the place of a syntax error by line and column, instead of msgspec's byte offset."""
    if found := _POSITION.search(message):
        message, data = message[: found.start()].rstrip(), data[: int(found[1])]
    elif message != _TRUNCATED:
        return message
    before = data.decode(errors="replace")
    line, column = before.count("\n") + 1, len(before) - before.rfind("\n")
    return f"{message} at line {line}, column {column}"


class _Strict[T]:
    """Base class of the decoders.

    Args:
        decode: Method of a msgspec decoder.
    """

    __slots__ = ("_decode",)

    def __init__(self, decode: Any) -> None:
        self._decode = decode

    def decode(self, data: bytes | bytearray | memoryview) -> T:
        """Decode a value.

        Raises:
            msgspec.DecodeError: The bytes are not a valid value of the type.
        """
        try:
            found: T = self._decode(data)
        except UnicodeDecodeError as error:
            raise msgspec.DecodeError(f"invalid UTF-8: {error.reason}") from error
        except RecursionError as error:
            raise msgspec.DecodeError("nested too deeply") from error
        return found


class MsgpackDecoder[T](_Strict[T]):
    """Decodes msgpack.

    Args:
        kind: The type to decode: a class or a union.
    """

    __slots__ = ()

    def __init__(self, kind: Any = Any) -> None:
        super().__init__(msgspec.msgpack.Decoder(kind).decode)


class JsonDecoder[T](_Strict[T]):
    """Decodes JSON.

    Args:
        kind: The type to decode: a class or a union.
    """

    __slots__ = ()

    def __init__(self, kind: Any = Any) -> None:
        super().__init__(msgspec.json.Decoder(kind).decode)
