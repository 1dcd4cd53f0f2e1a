"""The file of `--trust`."""

import os
from pathlib import Path

from raftreg.config.certificates import client_context
from raftreg.errors import InvalidRequest


def examine(path: str) -> list[str]:
    """Load a file as the proxies of callers do. Return a warning if this host can't read it.

    Raises:
        InvalidRequest: The path is relative, or names no regular file.
        ConfigurationError: The file has no certificate.
    """
    if not Path(path).is_absolute():
        raise InvalidRequest("--trust needs an absolute path: the proxies of callers read the file")
    if not os.access(path, os.R_OK):
        return [f"{path} can't be read on this host. The proxy of each caller needs it."]
    if not Path(path).is_file():
        raise InvalidRequest(f"--trust: {path} is not a regular file")
    client_context(ca_file=path)
    return []
