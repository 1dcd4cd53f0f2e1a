"""The files in `authority_dir`: the CAs from which a server issues its own certificates.

All servers of a cluster have the same files. A new server gets them when it joins, and backups hold
them. A certificate file may have several CAs: all are trusted, and the one with the key signs.

A process can't write its settings. So it keeps the CAs of `raftreg tls ca rotate` in `data_dir`,
where they take the place of the configured ones.
"""

import hashlib
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from raftreg.config.text_files import plain_pem, read_bytes
from raftreg.decoding import JsonDecoder
from raftreg.errors import ConfigurationError
from raftreg.runtime.durable import FILE_MODE, make_directory_durably, replacing

HTTPS_CA: Final = "ca.pem"
HTTPS_CA_KEY: Final = "ca-key.pem"
RAFT_CA: Final = "raft-ca.pem"
RAFT_CA_KEY: Final = "raft-ca-key.pem"
#: Exists only for CAs from `raftreg tls ca rotate`; see `raftreg.tls.rotation`.
ROTATION: Final = "ca-rotation.json"
AUTHORITY_FILES: Final = (HTTPS_CA, HTTPS_CA_KEY, RAFT_CA, RAFT_CA_KEY, ROTATION)
AUTHORITY_FILE_BYTES_MAX: Final = 256 * 1024
#: Files in `data_dir`, each with a certificate of the server and its private key.
OWN_HTTPS: Final = "https-certificate.pem"
OWN_RAFT: Final = "raft-certificate.pem"
#: File in `data_dir` with the CAs that the Raft port accepts now.
OWN_RAFT_CA: Final = "raft-accepted.pem"
#: File in `data_dir` with all `AUTHORITY_FILES`, so that they change together.
_STORED: Final = "authority.json"

_stored_decoder = JsonDecoder[dict[str, bytes]](dict[str, bytes])


def read_authority(directory: str, data_dir: str = "") -> dict[str, bytes]:
    """Return those of `AUTHORITY_FILES` that a directory has, by name; {} for "".

    The files that `store_authority` has put into `data_dir` take their place.

    Raises:
        ConfigurationError: A file can't be read, or is too large.
    """
    if directory and data_dir and (stored := read_pem(Path(data_dir, _STORED))) is not None:
        try:
            return _stored_decoder.decode(stored)
        except msgspec.DecodeError:
            text = f"{Path(data_dir, _STORED)} is damaged: copy it from another server"
            raise ConfigurationError(text) from None
    paths = [Path(directory, name) for name in AUTHORITY_FILES if directory]
    return {path.name: data for path in paths if (data := read_pem(path)) is not None}


def read_pem(path: Path) -> bytes | None:
    """Return `plain_pem` of a file with certificates or a key; None if it does not exist.

    Raises:
        ConfigurationError: It can't be read, or is too large.
    """
    try:
        return plain_pem(read_bytes(path, AUTHORITY_FILE_BYTES_MAX))
    except ConfigurationError as error:
        if isinstance(error.__cause__, FileNotFoundError):
            return None
        raise


def write_authority(directory: str, files: Mapping[str, bytes]) -> None:
    """Write the files that a directory lacks. Names outside `AUTHORITY_FILES` are ignored.

    Raises:
        ConfigurationError: The directory has another CA, or can't be written.
    """
    present = read_authority(directory)
    for name in (HTTPS_CA_KEY, RAFT_CA_KEY):
        if name in files and present.get(name, files[name]) != files[name]:
            raise ConfigurationError(
                f"{Path(directory, name)} is the key of another CA: move the CAs there away, or "
                "set another authority_dir"
            )
    for name in AUTHORITY_FILES:
        if name in files and name not in present:
            write_file(Path(directory, name), files[name], 0o644 if name == HTTPS_CA else FILE_MODE)


def store_authority(data_dir: str, files: Mapping[str, bytes]) -> None:
    """Replace all CAs of a server at once. Raises `ConfigurationError`."""
    write_file(Path(data_dir, _STORED), msgspec.json.encode(files))


def current_ca(ca_file: Path, data_dir: Path) -> Path:
    """Return the file that `store_ca` wrote; `ca_file` if there is none that this user may read."""
    with suppress(ConfigurationError):
        if os.access(successor := _successor(ca_file, data_dir), os.R_OK):
            return successor
    return ca_file


def store_ca(ca_file: Path, data_dir: Path, cas: bytes) -> bool:
    """Keep the CAs to trust in place of those in `ca_file`; see `write_file`."""
    return write_file(_successor(ca_file, data_dir), cas)


def _successor(ca_file: Path, data_dir: Path) -> Path:
    """Return a path that depends on the content of `ca_file`, so that an edit of that file wins."""
    return data_dir / f"ca-after-{hashlib.sha256(read_pem(ca_file) or b'').hexdigest()[:16]}.pem"


def write_file(path: Path, data: bytes, mode: int = FILE_MODE) -> bool:
    """Replace a file durably; False if it has this content. Raises `ConfigurationError`."""
    if read_pem(path) == data:
        return False
    try:
        make_directory_durably(path.parent)
        with replacing(path, mode) as file:
            file.write(data)
    except OSError as error:
        raise ConfigurationError(f"can't write {path}: {error.strerror}") from None
    return True
