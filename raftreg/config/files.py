"""Reader for files in JSON, HCL and TOML. The file name or the content selects the format."""

import re
import tomllib
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from raftreg.config import hcl
from raftreg.config.text_files import read_bytes
from raftreg.decoding import file_text, json_value, storable
from raftreg.errors import ConfigurationError
from raftreg.runtime.durable import exists

CONFIG_FILE_BYTES_MAX: Final = 1 << 20
DEFINITION_FILES_MAX: Final = 10_000
#: Endings of YAML files, which are not supported, and reported.
YAML: Final = frozenset({".yaml", ".yml"})
_YAML_LINE: Final = re.compile(r"^(---|\s*- |\s*[\w-]+:\s)", re.MULTILINE)
YAML_TOLD: Final = "YAML is not supported; use JSON or HCL"


class DefinitionFiles(NamedTuple):
    """The files of a definition directory, sorted by name.

    `passed_over` are YAML and TOML files, which are probably definitions but not supported.
    """

    read: list[Path]
    passed_over: list[Path]


def definition_files(directory: Path) -> DefinitionFiles:
    """List the files of a definition directory.

    Raises:
        ConfigurationError: The directory does not exist, or has too many files.
    """
    try:
        seen = sorted(path for path in directory.iterdir() if exists(path) and path.is_file())
    except FileNotFoundError, NotADirectoryError:
        text = f"--config-dir {directory}: there is no such directory"
        raise ConfigurationError(text) from None
    except OSError as problem:
        raise ConfigurationError(f"can't read {directory}: {problem.strerror}") from None
    read = [path for path in seen if path.suffix.lower() in {".json", ".hcl"}]
    if len(read) > DEFINITION_FILES_MAX:
        raise ConfigurationError(
            f"--config-dir {directory}: more than {DEFINITION_FILES_MAX} files"
        )
    return DefinitionFiles(read, [path for path in seen if path.suffix.lower() in YAML | {".toml"}])


def decoded_file(path: Path, *, toml: bool = False) -> Any:
    """Read a file; see `decoded`.

    Raises:
        ConfigurationError: The file can't be read, is too large, or has another format.
    """
    return decoded(read_bytes(path, CONFIG_FILE_BYTES_MAX), str(path), toml=toml)


def decoded(data: bytes, place: str, *, toml: bool = False) -> Any:
    """Decode the content of a file.

    Args:
        data: The content.
        place: Name of the file. Its ending selects the format; without a known one, the first
            character does.
        toml: Decode files that are neither JSON nor HCL by name as TOML.

    Returns:
        The value, usually an object; `{}` for a file without content or with comments only.

    Raises:
        ConfigurationError: The format is wrong. The text contains the file and the line.
    """
    ending = place[place.rfind(".") :].lower()
    if ending in YAML:
        raise ConfigurationError(f"{place}: {YAML_TOLD}")
    text = ""
    try:
        text = file_text(data)
        if is_toml(place, by_default=toml):
            return _toml(text)
        if ending == ".json" or (text.lstrip()[:1] in {"{", "["}):
            return _whole_characters(_json(text), text)
        return _whole_characters(hcl.loads(text), text)
    except (ValueError, RecursionError) as error:
        hint = f" ({YAML_TOLD})" if ending != ".json" and _YAML_LINE.search(text) else ""
        if twice := re.search(r"Cannot declare \('(\w+)',\) twice", str(error)):
            hint = f": the file has this table already, so write {twice[1]}.NAME = VALUE at its top"
        raise ConfigurationError(f"{place}: {error}{hint}") from error


def is_toml(place: str, *, by_default: bool) -> bool:
    """Return whether a file name means TOML. `by_default` holds for an unknown ending."""
    name = place.lower()
    return name.endswith(".toml") or (by_default and not name.endswith((".json", ".hcl")))


def _whole_characters(value: Any, text: str) -> Any:
    """Return a decoded value, unless the escape of half a surrogate pair has put one into it.

    No request or log entry can hold such a string. `ValueError` names the line of the escape.
    """
    try:
        msgspec.json.encode(value)
    except UnicodeEncodeError as error:
        escape = f"\\u{ord(error.object[error.start]):04x}"
        line = text.lower().partition(escape)[0].count("\n") + 1
        raise ValueError(f"line {line}: {escape} is only half of a character") from None
    return value


def _toml(text: str) -> dict[str, Any]:
    """Decode TOML. Raises `ValueError` with the line."""
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"not TOML: {error}") from error


def _json(text: str) -> Any:
    """Decode JSON; comments and trailing commas are allowed."""
    if not text.strip():
        return {}
    try:
        return storable(json_value(text.encode()))
    except msgspec.DecodeError:
        try:
            return hcl.loads_json(text)
        except ValueError:
            pass
        raise
