"""Reader for files with configuration entries: JSON (an entry or a list), HCL and TOML (an entry).

The command line sends such entries to a server, and a server reads its initial ones. Of an agent
file of Consul, only the entries in `config_entries { bootstrap … }` are read.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from raftreg.config.files import YAML, decoded
from raftreg.config.text_files import read_bytes
from raftreg.errors import ConfigurationError
from raftreg.runtime.durable import exists
from raftreg.schema.definition_files import definitions_in

FILE_BYTES_MAX: Final = 1 << 20
ENTRIES_MAX: Final = 1024  #: the limit of a server for one request
_SUFFIXES: Final = frozenset({".json", ".hcl", ".toml"})


class FiledEntry(msgspec.Struct, frozen=True):
    """An entry in a file, not validated.

    Attributes:
        place: The file, with the index of the entry if the file has a list.
        body: The JSON object.
    """

    place: str
    body: dict[str, Any]


def read_entries(paths: Iterable[Path]) -> list[FiledEntry]:
    """Read files, and directories with all files in them except hidden ones.

    Raises:
        ConfigurationError: A file can't be read, or has other content.
    """
    found = [entry for path in paths for file in _files(path) for entry in _read(file)]
    if len(found) > ENTRIES_MAX:
        raise ConfigurationError(f"{len(found)} entries: at most {ENTRIES_MAX}")
    return found


def entries_in(data: bytes, place: str) -> list[FiledEntry]:
    """Read the content of a file.

    Args:
        data: The content.
        place: Name of the file. Its ending selects the format; without one, the first character
            does.

    Raises:
        ConfigurationError: There is no entry.
    """
    found = decoded(data, place)
    if found == {}:
        raise ConfigurationError(f"{place} is empty")
    if isinstance(found, dict) and "config_entries" in found:
        found = definitions_in(found).entries
    if isinstance(found, dict):
        return [FiledEntry(place, found)]
    if not isinstance(found, list) or not found:
        raise ConfigurationError(f"{place} must hold an entry or a list of entries")
    for at, entry in enumerate(found):
        if not isinstance(entry, dict):
            raise ConfigurationError(f"{place}[{at}] must be an object")
    return [FiledEntry(f"{place}[{at}]", entry) for at, entry in enumerate(found)]


def _files(path: Path) -> Iterator[Path]:
    """Yield a file, or the files in a directory and below it.

    A directory without any is an error.
    """
    if not path.is_dir():
        _refuse_yaml(path)
        yield path
        return
    seen = sorted(path.rglob("*"))
    # Kubernetes keeps the files of a mounted volume in hidden directories too.
    plain = [file for file in seen if not any(p[0] == "." for p in file.relative_to(path).parts)]
    for file in plain:
        _refuse_yaml(file)
    chosen = [
        file
        for file in plain
        if file.suffix.lower() in _SUFFIXES and exists(file) and file.is_file()
    ]
    if not chosen:
        raise ConfigurationError(f"{path} holds no *.json, *.hcl or *.toml")
    yield from chosen


def _refuse_yaml(file: Path) -> None:
    """Raise a ConfigurationError for a YAML file: it would hold a Kubernetes resource."""
    if file.suffix.lower() in YAML:
        raise ConfigurationError(
            f"{file}: write entries as JSON, HCL or TOML; a Kubernetes resource becomes one by its "
            "Kind as in service-defaults, its Name, and the fields of its spec"
        )


def _read(file: Path) -> list[FiledEntry]:
    """Read a file; see `read_entries` for the error."""
    return entries_in(read_bytes(file, FILE_BYTES_MAX), str(file))
