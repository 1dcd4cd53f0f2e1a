"""Reader for files that people write, with errors that name the file.

`raftreg.decoding.file_text` knows the encodings and line ends.
"""

from pathlib import Path
from typing import Final

from raftreg.decoding import file_text
from raftreg.errors import ConfigurationError

#: Room for the CAs of a whole system, in UTF-16.
PEM_BYTES_MAX: Final = 16 << 20
_PEM_START: Final = "-----BEGIN "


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
            data = file.read(bytes_max + 1)
    except OSError as error:
        raise ConfigurationError(f"can't read {place}: {error.strerror}") from error
    if len(data) > bytes_max:
        raise ConfigurationError(f"{place} is larger than {bytes_max} bytes")
    return data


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
