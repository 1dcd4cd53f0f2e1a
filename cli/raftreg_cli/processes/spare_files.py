"""Spare copies of modules that a process imports late, in case their files change (ADR 57).

Sources are kept compressed. A compiled library is kept open, which preserves a deleted file.
"""

import os
import sys
import zlib
from collections.abc import Iterator
from contextlib import suppress
from importlib.abc import SourceLoader
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from importlib.util import find_spec, spec_from_file_location
from pathlib import Path

_DATA_SUFFIXES = (".lua",)


class SpareFiles(SourceLoader):
    """A finder for `sys.meta_path` with its loader. It acts only once a kept file has changed.

    Attributes:
        paths: File of each kept module.
    """

    def __init__(self) -> None:
        self.paths: dict[str, str] = {}
        self._times_ns: dict[str, int] = {}
        self._contents: dict[str, bytes] = {}
        self._descriptors: dict[str, int] = {}

    def keep(self, package: str) -> None:
        """Keep the files of a package or module that are installed, readable and not yet loaded."""
        for name, path in _files(package):
            if name not in sys.modules:
                with suppress(OSError):
                    self._keep(name, path)

    def _keep(self, name: str, path: Path) -> None:
        file, suffix = str(path), "".join(path.suffixes)
        if suffix in EXTENSION_SUFFIXES:
            self._descriptors[file] = os.open(file, os.O_RDONLY)
        elif suffix in (".py", *_DATA_SUFFIXES):
            self._contents[file] = zlib.compress(path.read_bytes(), 1)
        else:
            return
        if suffix not in _DATA_SUFFIXES:
            self.paths[name], self._times_ns[file] = file, path.stat().st_mtime_ns

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        """Return the copy of a module; None if there is none, or if the installed file will do."""
        if (file := self.paths.get(name)) is None:
            return None
        with suppress(OSError):
            if Path(file).stat().st_mtime_ns == self._times_ns[file]:
                return None
        if file in self._contents:
            return spec_from_file_location(name, file, loader=self)
        file = f"/dev/fd/{self._descriptors[file]}"
        return spec_from_file_location(name, file, loader=ExtensionFileLoader(name, file))

    def get_filename(self, fullname: str) -> str:
        """Return the path that a module had."""
        return self.paths[fullname]

    def get_data(self, path: str) -> bytes:
        """Return the content that a file had, also for `pkgutil.get_data`."""
        if path not in self._contents:
            raise FileNotFoundError(path)
        return zlib.decompress(self._contents[path])


def _files(package: str) -> Iterator[tuple[str, Path]]:
    """Yield the files of a package or module, each with the name that it would have as a module."""
    if (spec := find_spec(package)) is None or spec.origin is None:
        return
    if not spec.submodule_search_locations:
        yield package, Path(spec.origin)
        return
    top = str(Path(spec.origin).parent)
    for folder, folders, files in os.walk(top):
        folders[:] = set(folders) - {"__pycache__", "tests"}
        parent = package + folder.removeprefix(top).replace(os.sep, ".")
        for file in files:
            yield f"{parent}.{file.partition('.')[0]}".removesuffix(".__init__"), Path(folder, file)
