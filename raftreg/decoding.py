"""Decoders for untrusted input that raise one kind of error.

For invalid UTF-8 and for deep nesting `msgspec` raises `UnicodeDecodeError` and `RecursionError`.
The decoders here turn both into `msgspec.DecodeError`, so that a caller can't forget to catch them
and be stopped by a few bytes of input.
"""

from __future__ import annotations

import codecs
from typing import Any, Final, Generic, TypeVar

import msgspec

_T = TypeVar("_T")
_UTF16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


def file_text(data: bytes) -> str:
    """Decode a text file that a person wrote: UTF-8, or UTF-16 as PowerShell writes it.

    Line ends are converted to a line feed.

    Raises:
        ValueError: The encoding is another one; the message names the line.
    """
    try:
        text = data.decode("utf-16" if data.startswith(_UTF16) else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8: save the file as UTF-8") from error
    return text.replace("\r\n", "\n").replace("\r", "\n")


class _Strict(Generic[_T]):
    """Base class of the decoders.

    Args:
        decode: Method of a msgspec decoder.
    """

    __slots__ = ("_decode",)

    def __init__(self, decode: Any) -> None:
        self._decode = decode

    def decode(self, data: bytes | bytearray | memoryview) -> _T:
        """Decode a value.

        Raises:
            msgspec.DecodeError: The bytes are not a valid value of the type.
        """
        try:
            found: _T = self._decode(data)
        except UnicodeDecodeError as error:
            raise msgspec.DecodeError(f"invalid UTF-8: {error.reason}") from error
        except RecursionError as error:
            raise msgspec.DecodeError("nested too deeply") from error
        return found


class MsgpackDecoder(_Strict[_T]):
    """Decodes msgpack.

    Args:
        kind: The type to decode: a class or a union.
    """

    __slots__ = ()

    def __init__(self, kind: Any = Any) -> None:
        super().__init__(msgspec.msgpack.Decoder(kind).decode)


class JsonDecoder(_Strict[_T]):
    """Decodes JSON.

    Args:
        kind: The type to decode: a class or a union.
    """

    __slots__ = ()

    def __init__(self, kind: Any = Any) -> None:
        super().__init__(msgspec.json.Decoder(kind).decode)
