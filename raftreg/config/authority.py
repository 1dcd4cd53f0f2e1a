"""The files in `authority_dir`: the CAs from which a server issues its own certificates.

All servers of a cluster have the same files. A new server gets them when it joins, and backups hold
them. A certificate file may have several CAs: all are trusted, and the one with the key signs.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from raftreg.config.text_files import plain_pem, read_bytes
from raftreg.durable import FILE_MODE, make_directory_durably, replacing
from raftreg.errors import ConfigurationError

HTTPS_CA: Final = "ca.pem"
HTTPS_CA_KEY: Final = "ca-key.pem"
RAFT_CA: Final = "raft-ca.pem"
RAFT_CA_KEY: Final = "raft-ca-key.pem"
AUTHORITY_FILES: Final = (HTTPS_CA, HTTPS_CA_KEY, RAFT_CA, RAFT_CA_KEY)
AUTHORITY_FILE_BYTES_MAX: Final = 256 * 1024
#: Files in `data_dir`, each with a certificate of the server and its private key.
OWN_HTTPS: Final = "https-certificate.pem"
OWN_RAFT: Final = "raft-certificate.pem"


def read_authority(directory: str) -> dict[str, bytes]:
    """Return those of `AUTHORITY_FILES` that a directory has, by name; {} for "".

    Raises:
        ConfigurationError: A file can't be read, or is too large.
    """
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
            path = Path(directory, name)
            try:
                make_directory_durably(path.parent)
                with replacing(path, 0o644 if name == HTTPS_CA else FILE_MODE) as file:
                    file.write(files[name])
            except OSError as error:
                raise ConfigurationError(f"can't write {path}: {error.strerror}") from None
