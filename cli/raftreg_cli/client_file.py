"""The file `client.toml`, which tells commands how to reach the server or agent of their host."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import msgspec

from raftreg.config import token_in
from raftreg.errors import ConfigurationError

NAME: Final = "client.toml"
DIRECTORY: Final = Path("/etc/raftreg")
DIRECTORY_VARIABLE: Final = "RAFTREG_DIR"


class ClientFile(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Defaults of commands. Each is the option of the same name; "" means none."""

    http_addr: str = ""
    ca_file: str = ""
    tls_server_name: str = ""
    token_file: str = ""

    def token(self) -> str:
        """Return the token; "" if this user may not read it."""
        return token_in(Path(self.token_file)) if os.access(self.token_file, os.R_OK) else ""


def read_client_file(directory: Path | None = None) -> ClientFile:
    """Read the file; without one that this user may read, all values are empty.

    Args:
        directory: Its directory; None: that in `DIRECTORY_VARIABLE`, or else `DIRECTORY`.

    Raises:
        ConfigurationError: The file is invalid.
    """
    path = Path(directory or os.environ.get(DIRECTORY_VARIABLE) or DIRECTORY, NAME)
    if not os.access(path, os.R_OK):
        return ClientFile()
    from raftreg.config.files import decoded_file  # noqa: PLC0415  # heavy; only for a file

    try:
        return msgspec.convert(decoded_file(path, toml=True), ClientFile)
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"{path}: {error}") from None
