"""Reader for files that people write, with errors that name the file.

`raftreg.decoding.file_text` knows the encodings and line ends.
"""

import io
import os
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

from raftreg.decoding import file_text
from raftreg.errors import ConfigurationError, RaftregError

#: Room for the CAs of a whole system, in UTF-16.
PEM_BYTES_MAX: Final = 16 << 20
_PEM_START: Final = "-----BEGIN "
_CHUNK_BYTES: Final = 64 * 1024


def read_all(
    file: IO[bytes], bytes_max: int, place: str, error: type[RaftregError] = ConfigurationError
) -> bytes:
    """Return the rest of an open, buffered file. Memory follows the content, not the limit.

    A regular file over the limit is refused unread, and a pipe or a device when it gets there.

    Args:
        file: The file.
        bytes_max: Its largest allowed size.
        place: Its name in the error.
        error: The error to raise if it is too large.
    """
    content, size_bytes = io.BytesIO(), 0  # `file.read(n)` would allocate n bytes at once
    with suppress(OSError):  # a pipe has no position, and a file in memory no descriptor
        size_bytes = os.fstat(file.fileno()).st_size - file.tell()
    while max(size_bytes, content.tell()) <= bytes_max:
        is_last = content.write(file.read(_CHUNK_BYTES)) < _CHUNK_BYTES
        if is_last and content.tell() <= bytes_max:
            return content.getvalue()
    raise error(f"{place} is larger than {bytes_max} bytes")


def read_bytes(path: Path, bytes_max: int, *, what: str = "") -> bytes:
    """Return the content of a file as it is.

    Args:
        path: The file.
        bytes_max: Its largest allowed size.
        what: Words before its name in errors, such as "the token file".

    Raises:
        ConfigurationError: The file is too large, or can't be read; then the `OSError` is its
            cause.
    """
    place = f"{what} {path}".lstrip()
    try:
        with path.open("rb") as file:
            return read_all(file, bytes_max, place)
    except OSError as error:
        raise ConfigurationError(f"can't read {place}: {error.strerror}") from error


def read_text(path: Path, bytes_max: int, *, what: str = "") -> str:
    """Return the text of a file. Arguments and errors are those of `read_bytes` and `text_in`."""
    return text_in(read_bytes(path, bytes_max, what=what), str(path))


def text_in(data: bytes, place: str) -> str:
    """Decode the content of a file.

    Raises:
        ConfigurationError: Its encoding is not supported. The text names `place` and the line.
    """
    try:
        return file_text(data)
    except ValueError as error:
        raise ConfigurationError(f"{place}: {error}") from None


def plain_pem(data: bytes) -> bytes:
    """Convert certificates or keys to the form that every parser of PEM reads.

    Other content is returned as it is: parsers skip comments in any encoding, and report the rest.
    """
    try:
        text = file_text(data)
    except ValueError:
        return data
    if _PEM_START not in text:
        return data
    return "\n".join(line.strip() for line in text.split("\n")).encode()


def read_plain_pem(path: Path) -> bytes:
    """Return `plain_pem` of a file. Errors are those of `read_bytes`."""
    return plain_pem(read_bytes(path, PEM_BYTES_MAX))
