"""Reader for files with configuration entries: JSON (an entry or a list), HCL and TOML (an entry).

The command line sends such entries to a server, and a server reads its initial ones. Of an agent
file of Consul, only the entries in `config_entries { bootstrap … }` are read.
"""

from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgspec

from raftreg.config.files import YAML, decoded
from raftreg.config.text_files import read_bytes
from raftreg.core.config.entry_rules import entry_refusal
from raftreg.core.config.entry_table import Key
from raftreg.core.results import quoted
from raftreg.errors import ConfigurationError, RaftregError
from raftreg.model import ConfigEntry
from raftreg.runtime.durable import exists
from raftreg.schema.config.body import config_entry
from raftreg.schema.definition_files import definitions_in

#: Room for the export of the largest entry of intentions.
FILE_BYTES_MAX: Final = 8 << 20
_SUFFIXES: Final = frozenset({".json", ".hcl", ".toml"})


class FiledEntry(msgspec.Struct, frozen=True):
    """An entry in a file, not validated.

    Attributes:
        place: The file, with the index of the entry if the file has a list.
        body: The JSON object.
    """

    place: str
    body: dict[str, Any]


def read_entries(paths: Iterable[Path], entries_max: int) -> list[FiledEntry]:
    """Read files, and directories with all files in them except hidden ones.

    Raises:
        ConfigurationError: A file can't be read or has other content, or the limit is exceeded.
    """
    entries = (entry for path in paths for file in _files(path) for entry in _read(file))
    found = list(islice(entries, entries_max + 1))
    if len(found) > entries_max:
        raise ConfigurationError(f"{found[-1].place}: more than {entries_max:,} entries")
    return found


def parsed(filed: FiledEntry, *, is_new: bool = True) -> ConfigEntry:
    """Return `config_entry` of an entry in a file; a `ConfigurationError` names its place."""
    try:
        return config_entry(filed.body, is_new=is_new)
    except RaftregError as error:
        raise ConfigurationError(f"{filed.place}: {error.message}") from error


def valid_entries(filed: Iterable[FiledEntry]) -> dict[Key, tuple[str, ConfigEntry]]:
    """Validate each entry by itself, and return it with its place.

    Raises:
        ConfigurationError: An entry is invalid, or there twice.
    """
    found: dict[Key, tuple[str, ConfigEntry]] = {}
    for each in filed:
        entry = parsed(each)
        if text := entry_refusal(entry):
            raise ConfigurationError(f"{each.place}: {entry.kind} {quoted(entry.name)}: {text}")
        if (key := (entry.kind, entry.name)) in found:
            raise defined_twice(key, found[key][0], each.place)
        found[key] = each.place, entry
    return found


def defined_twice(key: Key, first: str, second: str) -> ConfigurationError:
    """Return the error for an entry in two places."""
    return ConfigurationError(f"{key[0]} {quoted(key[1])} is in both {first} and {second}")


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


def _files(path: Path) -> list[Path]:
    """Return a file, or the files in a directory and below it, which must have some.

    A file that is overlooked would be pruned. So links are followed, and any error is raised.
    """
    if not path.is_dir():
        _refuse_yaml(path)
        return [path]
    found: list[Path] = []
    seen: set[Path] = set()
    for folder, folders, names in path.walk(on_error=_refuse_folder, follow_symlinks=True):
        if (real := folder.resolve()) in seen:
            folders.clear()
            continue
        seen.add(real)
        # Kubernetes keeps the files of a mounted volume in hidden directories too.
        folders[:] = sorted(name for name in folders if name[0] != ".")
        for file in (folder / name for name in sorted(names) if name[0] != "."):
            _refuse_yaml(file)
            if file.is_symlink() and not exists(file):
                raise ConfigurationError(f"{file} is a link to nothing")
            if file.suffix.lower() in _SUFFIXES and exists(file) and file.is_file():
                found.append(file)
    if not found:
        raise ConfigurationError(f"{path} holds no *.json, *.hcl or *.toml")
    return found


def _refuse_folder(error: OSError) -> None:
    raise ConfigurationError(f"can't read {error.filename}: {error.strerror}") from error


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
