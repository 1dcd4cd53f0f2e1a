"""The file of `--trust`."""

from __future__ import annotations

import ssl
from pathlib import Path

from raftreg.errors import InvalidRequest


def examine(path: str) -> list[str]:
    """Return warnings about a file that callers' hosts need, and this host may have.

    Raises:
        InvalidRequest: The path is relative, or the file here has no certificate.
    """
    file = Path(path)
    if not file.is_absolute():
        raise InvalidRequest("--trust needs an absolute path: the proxies of callers read the file")
    try:
        if file.exists() and not file.is_file():
            raise InvalidRequest(f"--trust: {path} is not a file")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cafile=path)
    except ssl.SSLError:
        raise InvalidRequest(
            f"--trust: {path} has no certificate in PEM form (ASCII, -----BEGIN CERTIFICATE-----). "
            "`openssl x509 -inform der -in FILE` converts a binary one"
        ) from None
    except OSError as error:
        return [f"{path} can't be read here ({error.strerror}). Each caller's host needs it."]
    return []
